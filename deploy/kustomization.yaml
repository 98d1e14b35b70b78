# Everything that a cluster needs: kubectl apply -k deploy/
# These manifests lack the recommended settings. For a new installation, use deploy/recommended.
resources: [crds.yaml, ovs.yaml, agent.yaml, controller.yaml]
