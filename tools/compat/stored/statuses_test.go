package stored_test

import (
	"encoding/json"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// statuses.json lists an Egress, its ExternalIPPool and, from 0.1.1, an IPPool.
func TestStatuses(t *testing.T) {
	forEachRelease(t, "statuses.json", func(_ *testing.T, g Gomega, file storedFile) {
		var egress v1beta1.Egress
		var externalPool v1beta1.ExternalIPPool
		var podPool v1beta1.IPPool
		list := struct {
			APIVersion string `json:"apiVersion"`
			Kind       string `json:"kind"`
			Items      []any  `json:"items"`
		}{Items: []any{&egress, &externalPool, &podPool}}
		g.Expect(json.Unmarshal(file.data, &list)).To(Succeed())
		g.Expect(lostKeys(g, file.data, list)).To(BeEmpty())

		g.Expect(egress.Status.IPs()).To(ConsistOf(egressIP))
		g.Expect(egress.Status.EgressNode).To(Equal(egressHolder))
		g.Expect(egress.Status.Conditions).To(ContainElement(And(
			HaveField("Type", v1beta1.IPAssigned), HaveField("Status", corev1.ConditionTrue))))

		g.Expect(externalPool.Status.Usage).To(Equal(v1beta1.ExternalIPPoolUsage{Total: 10, Used: 1}))
		if file.version >= "0.5.0" {
			allocated := v1beta1.IPRange{Start: egressIP, End: egressIP}
			g.Expect(externalPool.Status.Addresses.Allocated).To(ConsistOf(allocated))
		}
		if file.version >= "0.1.1" {
			owner := And(HaveField("Namespace", "legacy"), HaveField("Name", "vm"), HaveField("Node", "n2"),
				HaveField("ContainerID", Not(BeEmpty())))
			g.Expect(podPool.Status.IPAddresses).To(ConsistOf(And(
				HaveField("IPAddress", "10.50.0.1"), HaveField("Owner.Pod", owner))))
		}
	})
}
