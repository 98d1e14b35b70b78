# The image of the example's client and of its server outside the cluster.
FROM debian:13-slim
RUN apt-get update && apt-get install -y --no-install-recommends curl socat && rm -rf /var/lib/apt/lists/*
COPY clientip.sh /
CMD ["socat", "TCP4-LISTEN:80,fork,reuseaddr,backlog=128", "EXEC:sh /clientip.sh"]
