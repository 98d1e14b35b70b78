package main

import (
	"context"

	"k8s.io/kubernetes/pkg/proxy/apis/config"
	"k8s.io/kubernetes/pkg/proxy/iptables"
)

// fixedBugs lists the known bugs that are fixed in the kube-proxy version that this build uses. A run fails if one of
// these bugs occurs.
var fixedBugs = []bug{scaledToZero}

func construct(s settings, k *kernel) (*iptables.Proxier, error) {
	c := &config.KubeProxyConfiguration{NodePortAddresses: s.nodePortAddresses}
	c.SyncPeriod.Duration, c.MinSyncPeriod.Duration = syncPeriod, minSyncPeriod
	c.IPTables.LocalhostNodePorts, c.IPTables.MasqueradeBit = new(!k.v6), new(int32(masqueradeBit))
	return iptables.NewProxier(context.Background(), c, s.family, k, k, s.local, s.node, s.ip, nil, nil, false)
}
