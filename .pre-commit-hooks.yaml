# For https://pre-commit.com. docs/simulator/gate.md shows how to use it.
- id: towtank-try
  name: towtank try
  description: Fails if a change to Kubernetes manifests breaks a connection. Name their directories in args.
  entry: towtank try --against HEAD
  language: system
  pass_filenames: false
  # Without this, a commit that only deletes files would not be checked.
  always_run: true
  args: [.]
