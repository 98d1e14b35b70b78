# The values of 0.8.0 as its manual installs it, as far as they differ from its agent's own.
settings:
  networkPolicy: enforce
  defaults: "0.8"
