# A loopback address, on which the test listens to see whether the API server dials it.
hookIP: 127.96.0.10
hookPort: 8443
testPort: 80
