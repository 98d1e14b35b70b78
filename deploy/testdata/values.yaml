image: {registry: registry.example/net/, tag: "7", pullSecrets: [pull]}
settings:
  serviceCIDRs: [10.43.0.0/16, "fd00:43::/112"]
  proxyAll: true
  networkPolicy: off
  membership: egressgroup
  mtu: 9000
apiServer: {host: "fd00::1"}
cni:
  binDir: /var/lib/cni/bin
  plugins: [{type: bandwidth, capabilities: {bandwidth: true}}]
logLevel: 2
ovs: {enabled: false}
crds: {enabled: false}
monitoring: {enabled: true, labels: {release: metrics}}
