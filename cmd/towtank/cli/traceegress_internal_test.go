package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

// dumpedEgresses come from a cluster. The names of the first two are not in the order of their age.
const dumpedEgresses = `---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {ipRanges: [{cidr: 192.168.7.160/28}], nodeSelector: {}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: new, creationTimestamp: "2026-02-01T00:00:00Z"}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool, egressIP: 192.168.7.161}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: old, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool, egressIP: 192.168.7.162}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: far, creationTimestamp: "2026-03-01T00:00:00Z"}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool, egressIP: 192.168.7.163, to: [{cidr: 203.0.113.1/32}]}
status: {egressNode: n1, conditions: [{type: IPAssigned, status: "True", warning: OutsideSubnet}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: cut, creationTimestamp: "2026-03-01T00:00:00Z"}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool, egressIP: 192.168.7.164, to: [{cidr: 203.0.113.2/32}]}
status: {egressNode: n2, conditions: [{type: TunnelAvailable, status: "False", reason: NoTunnel}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: moved, creationTimestamp: "2026-03-01T00:00:00Z"}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool, egressIP: 192.168.7.165, to: [{cidr: 203.0.113.3/32}]}
status: {egressNode: n9}
`

func TestTraceAgreesWithTheEgressesOfACluster(t *testing.T) {
	file := filepath.Join(t.TempDir(), "dump.yaml")
	dump := strings.Replace(named, "{name: n1}", "{name: n1, uid: a}", 1) + dumpedEgresses
	NewWithT(t).Expect(os.WriteFile(file, []byte(dump), 0o600)).To(Succeed())
	expectTraces(t, file, map[string]string{
		"default/client ext":            `new is overridden by the older Egress old.* verdict: ok source=192.168.7.162 `,
		"default/client 203.0.113.1:80": `far reports OutsideSubnet.* is routed.* longer prefix.* verdict: ok `,
		"default/client 203.0.113.2:80": `cut reports NoTunnel.* verdict: unknown$`,
		"default/client 203.0.113.3:80": `In the cluster, Egress moved is on n9.* verdict: ok source=192.168.7.165 `,
	})
}
