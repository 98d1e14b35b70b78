package stored_test

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath/host"
	"towtank/datapath/linux"
)

// stateType returns the struct that state.json is decoded into. The type is private, and the tests of its own package
// run only on nodes.
func stateType(g Gomega) reflect.Type {
	field, found := reflect.TypeFor[linux.Host]().FieldByName("state")
	g.Expect(found).To(BeTrue(), "linux.Host has no field state")
	return field.Type.Elem()
}

func TestStateFieldsHaveJSONNames(t *testing.T) {
	g := NewWithT(t)
	g.Expect(unnamedFields(stateType(g), map[reflect.Type]bool{})).To(BeEmpty())
}

func TestStateFile(t *testing.T) {
	forEachRelease(t, "state.json", func(_ *testing.T, g Gomega, file storedFile) {
		g.Expect(linux.AddedAddresses(file.path)).Error().NotTo(HaveOccurred()) // The agent opens the file this way.

		state := reflect.New(stateType(g)).Interface()
		g.Expect(json.Unmarshal(file.data, state)).To(Succeed())
		g.Expect(lostKeys(g, file.data, state)).To(BeEmpty())
		sysctls := map[string]string{"net.ipv4.ip_forward": "0", "net.ipv4.conf.ext/10.rp_filter": "2"}
		g.Expect(state).To(HaveField("Sysctls", sysctls))
		g.Expect(state).To(HaveField("MACs", map[string]string{"gw0": "0a:04:a1:1c:a4:1d"}))
		if file.version >= "0.1.1" {
			device := And(HaveField("Device", "eth1v0"), HaveField("Netns", "/run/netns/cni-1"),
				HaveField("Name", "net1"), HaveField("MTU", 9000))
			g.Expect(state).To(HaveField("Moved", HaveKeyWithValue("vm-5f1a77", device)))
			g.Expect(state).To(HaveField("Raised", []string{"eth1"}))
		}
		if file.version >= "0.2.0" {
			added := host.Address{Prefix: netip.MustParsePrefix(egressIP + "/32"), Link: "eth0"}
			g.Expect(state).To(HaveField("Addresses", map[string]uint8{added.Key().Name: host.ProtoTowtank}))
		}
	})
}
