# Towtank with the recommended settings, for a new installation: kubectl apply -k deploy/recommended
# It lists a generated manifest, because kustomize refuses a base that contains its overlay, as deploy/ would.
resources: [towtank-recommended.yaml]
