# docker build -f scenarios/deploy/kubernetes/Dockerfile \
#     --build-arg COMMIT="$(git log -1 --format='%ct %H')" -t detcd-sim .
FROM rust:1.100-bookworm AS build
ARG COMMIT=
WORKDIR /detcd
COPY . .
RUN DETCD_COMMIT="$COMMIT" packaging/pgo-build target/dist

FROM debian:bookworm-slim
COPY --from=build /detcd/target/dist/detcd-sim /detcd/target/dist/detcd-replay /usr/local/bin/
ENTRYPOINT ["detcd-sim"]
