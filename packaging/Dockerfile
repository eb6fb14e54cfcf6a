# An image with detcd and its shared libraries. Build it from the root of the repository:
#
#     docker build --file packaging/Dockerfile --tag detcd:0.2.0 .

FROM rust:1.95.0-slim-trixie AS build
WORKDIR /source
COPY . .
RUN CARGO_PROFILE_DIST_STRIP=debuginfo cargo build --profile dist --locked --package detcd \
    && mkdir -p /image/bin /image/data \
    && cp target/dist/detcd /image/bin/ \
    && ln -s detcd /image/bin/etcd

# This image has no version tags; it tracks Debian 13.
# hadolint ignore=DL3006
FROM gcr.io/distroless/cc-debian13
COPY --from=build /image/bin/ /usr/local/bin/
# For `--user 65532`. Without that, a container runs as root, as etcd's own image does: kubeadm counts on it.
COPY --from=build --chown=65532:65532 /image/data/ /var/lib/detcd/
WORKDIR /var/lib/detcd
VOLUME /var/lib/detcd
EXPOSE 2379 2380
# Listen on all interfaces, so that a published port works. Flags and the container's variables override this.
ENV ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
# No entry point: a container's command begins with `etcd`, as with etcd's own image.
CMD ["etcd"]
