//go:build before137

package main

import (
	"context"

	"k8s.io/kubernetes/pkg/proxy/iptables"
)

// fixedBugs lists the known bugs that are fixed in the kube-proxy version that this build uses. A run fails if one of
// these bugs occurs.
var fixedBugs []bug

func construct(s settings, k *kernel) (*iptables.Proxier, error) {
	return iptables.NewProxier(context.Background(), s.family, k, k, syncPeriod, minSyncPeriod, false, !k.v6,
		masqueradeBit, s.local, s.node, s.ip, nil, nil, s.nodePortAddresses, false)
}

func (k *kernel) HasRandomFully() bool { return true }
