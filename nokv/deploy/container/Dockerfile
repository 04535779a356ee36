# Build from the root of the repository:
#   docker build --file nokv/deploy/container/Dockerfile --tag nokv .

FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libclang-dev mold
WORKDIR /src
COPY . .
RUN cargo build --locked --release --package nokv --bin nokv && strip --strip-debug -o /nokv target/release/nokv

FROM debian:bookworm-slim
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 10001 --user-group --home-dir /data nokv && install -d -o nokv -g nokv -m 700 /data
COPY --from=build /nokv /usr/local/bin/nokv
USER 10001:10001
VOLUME /data
EXPOSE 20160 21160
ENV NOKV_ADDR=127.0.0.1:20160
# `nokv health` fails until the node has started, which can take long with much data.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30m CMD ["nokv", "health"]
ENTRYPOINT ["nokv", "serve", "--workdir", "/data", "--addr", "0.0.0.0:20160", "--memory-limit", "auto"]
# Unlike --advertise-addr, this overrides no variable or configuration file.
CMD ["--standalone-addr", "127.0.0.1:20160"]
