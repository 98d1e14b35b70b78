# Towtank as it is installed in the cluster that "make cluster" makes: what is changed in deploy/ and why.
resources: [../../deploy]
patches:
# These nodes have an Open vSwitch of their own, in userspace (node.sh).
- target: {kind: DaemonSet, name: towtank-ovs}
  patch: |
    $patch: delete
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: towtank-ovs, namespace: kube-system}
# There is no kube-proxy: the agent serves all of Services, and has to know where the API server is.
- target: {kind: DaemonSet, name: towtank-agent}
  patch: |
    - op: add
      path: /spec/template/spec/containers/0/env/-
      value: {name: KUBERNETES_SERVICE_HOST, value: 192.168.77.254}
    - op: add
      path: /spec/template/spec/containers/0/env/-
      value: {name: KUBERNETES_SERVICE_PORT, value: "6443"}
- target: {kind: ConfigMap, name: towtank-agent}
  patch: |
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: towtank-agent, namespace: kube-system}
    data:
      settings.yaml: |
        serviceCIDRs: [10.96.0.0/16]
        proxyAll: true
        networkPolicy: enforce
