# Everything that a cluster needs: kubectl apply -k deploy/
resources: [crds.yaml, ovs.yaml, agent.yaml, controller.yaml]
