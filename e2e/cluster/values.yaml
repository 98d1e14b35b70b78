# The chart's values in the cluster that "make cluster" makes.

# There is no kube-proxy: the agent serves all of Services, and has to know where the API server is.
settings: {proxyAll: true}
apiServer: {host: 192.168.77.254, port: 6443}

# These nodes have an Open vSwitch of their own, in userspace (node.sh).
ovs: {enabled: false}
