package addresshealth

import (
	"testing"

	. "github.com/onsi/gomega"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
)

func TestOf(t *testing.T) {
	const held = `{spec: {egressIP: 192.0.2.5}, status: {egressNode: n1, conditions: [`
	const doubt = `{type: IPAssigned, status: "True", reason: Assigned, warning: OutsideSubnet}`
	const failed = `{type: IPAssigned, status: "False", reason: AssignmentError}`
	for manifest, want := range map[string]string{
		held + `]}}`: "working ",
		held + `{type: Unused, status: "True", reason: NoPods}]}}`: "working ",
		held + doubt + `]}}`: "doubtful OutsideSubnet",
		held + doubt + `, {type: TunnelAvailable, status: "False", reason: NoTunnel}]}}`:    "degraded NoTunnel",
		held + `{type: IPAllocated, status: "False", reason: AllocationError}]}}`:           "degraded AllocationError",
		held + `{type: IPAssigned, status: "True", reason: Assigned, warning: NoRouter}]}}`: "down NoRouter",
		held + failed + `]}}`: "down AssignmentError",

		`{status: {conditions: [` + failed + `]}}`:            "down AssignmentError",
		`{spec: {externalIPPool: pool}}`:                      "down NoAddress",
		`{spec: {externalIPPool: pool, egressIP: 192.0.2.5}}`: "down NoHolder",
	} {
		g := NewWithT(t)
		var eg v1beta1.Egress
		g.Expect(yaml.UnmarshalStrict([]byte(manifest), &eg)).To(Succeed())
		health := Of(&eg)
		g.Expect(health.State.String()+" "+health.Reason).To(Equal(want), manifest)
	}
}
