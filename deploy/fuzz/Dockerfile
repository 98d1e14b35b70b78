# The image of deploy/fuzz/job.yaml: towtank alone, on something that has a shell.
#
#   docker build -t towtank-fuzz:0.1 -f deploy/fuzz/Dockerfile .
FROM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -o /towtank ./cmd/towtank

FROM busybox:stable
COPY --from=build /towtank /usr/local/bin/towtank
USER 65532:65532
ENTRYPOINT ["towtank"]
