replicas: 2
# With false, every Pod reaches the database.
networkPolicy: true
