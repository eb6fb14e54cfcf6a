# An image with detcd, etcdctl and etcdutl. Build it from the root of the repository:
#
#     docker buildx build --platform linux/amd64,linux/arm64 --file packaging/Dockerfile --tag detcd:0.6.0 .

FROM --platform=$BUILDPLATFORM rust:1.100.1-slim-trixie AS build
ARG TARGETARCH
WORKDIR /source
COPY . .
RUN CARGO_PROFILE_DIST_STRIP=debuginfo packaging/cross-build "$TARGETARCH" dist /image/bin \
    && mkdir /image/data \
    && ln -s detcd /image/bin/etcd \
    && mkdir /image/doc \
    && cp LICENSE /image/doc/ \
    && packaging/notices >/image/doc/NOTICE

# Health checks and backup jobs call etcd's tools.
FROM gcr.io/etcd-development/etcd:v3.7.4 AS etcd

# This image has no version tags; it tracks Debian 13.
# hadolint ignore=DL3006
FROM gcr.io/distroless/cc-debian13
COPY --from=etcd /usr/local/bin/etcdctl /usr/local/bin/etcdutl /usr/local/bin/
COPY --from=build /image/bin/ /usr/local/bin/
COPY --from=build /image/doc/ /usr/share/doc/detcd/
# For `--user 65532`. Without that, a container runs as root, as etcd's own image does: kubeadm counts on it.
COPY --from=build --chown=65532:65532 /image/data/ /var/lib/detcd/
WORKDIR /var/lib/detcd
VOLUME /var/lib/detcd
EXPOSE 2379 2380
# Listen on all interfaces, so that a published port works. Flags and the container's variables override this.
ENV ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
# No entry point: a container's command begins with `etcd`, as with etcd's own image.
CMD ["etcd"]
