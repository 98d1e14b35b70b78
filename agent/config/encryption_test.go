package config

import (
	"net/netip"
	"strings"
	"testing"
)

func TestClusterCIDRsFitTheNode(t *testing.T) {
	prefixes := func(list string) (out []netip.Prefix) {
		for text := range strings.FieldsSeq(list) {
			out = append(out, netip.MustParsePrefix(text))
		}
		return out
	}
	for list, want := range map[string]string{
		"10.10.0.0/16 fd00:10::/32":               "",
		"10.10.1.0/24 fd00:10:1::/64":             "",
		"10.10.0.0/16":                            "none contains fd00:10:1::/64",
		"10.10.1.0/25 fd00:10::/32":               "none contains 10.10.1.0/24",
		"10.10.0.0/16 fd00:10::/32 172.16.0.0/12": "contains 172.18.0.11, the address of node n1",
		"10.0.0.0/8 fd00:10::/32":                 "overlaps the Service CIDR 10.96.0.0/16",
	} {
		c := Config{
			NodeName: "n1", TransportV4: netip.MustParsePrefix("172.18.0.11/16"), Encryption: EncryptionRequired,
			PodCIDRs: prefixes("10.10.1.0/24 fd00:10:1::/64"), ServiceCIDRs: prefixes("10.96.0.0/16"),
			ClusterCIDRs: prefixes(list),
		}
		c.Defaults()
		if err := c.Validate(); (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %v, want %q", list, err, want)
		}
	}
}
