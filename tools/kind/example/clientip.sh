#!/bin/sh
# Answers one HTTP request with the client's address, and logs that address. socat runs it for each connection.
echo "$SOCAT_PEERADDR" >&2
while read -r header && [ "${#header}" -gt 1 ]; do :; done
printf 'HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n%s\n' "$SOCAT_PEERADDR"
