# CoreDNS answers the name of this headless Service with the address of the outside host.
apiVersion: v1
kind: Service
metadata: {name: outside, namespace: default}
spec: {clusterIP: None, ports: [{port: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside, namespace: default, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
endpoints: [{addresses: [OUTSIDE]}]
ports: [{port: 8080}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: by-name}
spec:
  tier: Admin
  priority: 5
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: shop}}}
  egress:
  - {action: Accept, to: [{domainNames: [outside.default.svc.cluster.local]}]}
  - {action: Deny, to: [{networks: [OUTSIDE/32]}]}
