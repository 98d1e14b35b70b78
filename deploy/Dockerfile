# The images of the manifests here, from the root of the source:
#
#   docker build -f deploy/Dockerfile --target towtank     -t towtank:0.6.0 .
#   docker build -f deploy/Dockerfile --target towtank-ovs -t towtank-ovs:0.6.0 .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o /out/ ./cmd/towtank-agent ./cmd/towtank-controller ./cmd/towtank-cni \
    ./cmd/towtank-peer
# The CNI plugins that every node needs. They are copied to nodes that lack them, so they must not need a C library.
RUN CGO_ENABLED=0 go build -C tools/dist -trimpath -ldflags='-s -w' -o /cni/ tool

# Open vSwitch 3.1 or later, and iptables, are those of Debian 13.
FROM debian:13-slim AS towtank-ovs
RUN apt-get update && apt-get install -y --no-install-recommends openvswitch-switch kmod && rm -rf /var/lib/apt/lists/*
COPY deploy/towtank-ovs /usr/local/bin/towtank-ovs
ENTRYPOINT ["towtank-ovs"]

FROM debian:13-slim AS towtank
RUN apt-get update && apt-get install -y --no-install-recommends iproute2 iptables ipset nftables && rm -rf /var/lib/apt/lists/*
COPY --from=build /cni/ /usr/lib/cni/
COPY --from=build /out/ /usr/local/bin/
