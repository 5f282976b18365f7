# The image, from a plain clone:
#
#   docker build -t pontoon -f deploy/docker/Dockerfile .
#
# It runs without root, and its root file system can be read-only. `deploy/package` makes a smaller one, without an engine.
ARG BUILDER=rust:1-bookworm
ARG BASE=debian:bookworm-slim

FROM ${BUILDER} AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked -p pontoon --bin pontoon && strip target/dist/pontoon

FROM ${BASE}
RUN mkdir -p /data && chown 65532:65532 /data
COPY --from=build /source/target/dist/pontoon /usr/local/bin/pontoon
# Clients of DNS providers trust the system's authorities only, and the base has none.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER 65532:65532
EXPOSE 80
VOLUME /data
# Relative paths begin here: `acme.json`, where certificates are kept by default, must be writable.
WORKDIR /data
HEALTHCHECK --interval=5s --timeout=6s --start-period=10s CMD ["/usr/local/bin/pontoon", "healthcheck"]
ENTRYPOINT ["/usr/local/bin/pontoon"]
