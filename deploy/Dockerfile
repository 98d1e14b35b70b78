# The images of the manifests here, from the root of the source:
#
#   docker buildx build -f deploy/Dockerfile --target towtank     -t towtank:0.9.0 .
#   docker buildx build -f deploy/Dockerfile --target towtank-ovs -t towtank-ovs:0.9.0 .
#
# With --platform, Go cross-compiles, and only apt-get needs emulation.
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
ARG TARGETARCH
# The CNI plugins are copied to nodes, so they must not need a C library. GOTOOLCHAIN lets a golang image that was
# pulled long ago fetch the version that go.mod requires.
ENV CGO_ENABLED=0 GOARCH=$TARGETARCH GOTOOLCHAIN=auto
WORKDIR /src
# The module's tools are the CNI plugins that every node needs: loopback and portmap.
COPY tools/dist/go.mod tools/dist/go.sum tools/dist/
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    go build -C tools/dist -trimpath -ldflags='-s -w' -o /cni/ tool
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    go build -trimpath -ldflags='-s -w' -o /out/ \
    ./cmd/towtank-agent ./cmd/towtank-controller ./cmd/towtank-cni ./cmd/towtank-peer

# tools/dist builds the same images without an engine. It reads their packages from the line after each FROM.
FROM debian:13-slim AS towtank-ovs
RUN apt-get update && apt-get install -y --no-install-recommends openvswitch-switch kmod iproute2 nftables && \
    rm -rf /var/lib/apt/lists/*
COPY LICENSE NOTICE /usr/share/doc/towtank/
COPY deploy/towtank-ovs deploy/towtank-uplink /usr/local/bin/
ENTRYPOINT ["towtank-ovs"]

FROM debian:13-slim AS towtank
RUN apt-get update && apt-get install -y --no-install-recommends iproute2 iptables ipset nftables && \
    rm -rf /var/lib/apt/lists/*
COPY LICENSE NOTICE /usr/share/doc/towtank/
COPY --from=build /cni/ /usr/lib/cni/
COPY --from=build /out/ /usr/local/bin/
