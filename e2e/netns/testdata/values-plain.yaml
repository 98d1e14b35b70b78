# The values of 0.8.0 after a plain helm install, as far as they differ from its agent's own.
settings:
  networkPolicy: enforce
