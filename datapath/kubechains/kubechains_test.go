package kubechains

import (
	"slices"
	"testing"

	"towtank/datapath/host"
)

func TestFold(t *testing.T) {
	const services = "KUBE-SERVICES"
	rule := func(chain, behind string) host.IPTables {
		return host.IPTables{Family: host.V4, Table: "filter", Chain: chain, Rule: "-o gw0 -j RETURN", Behind: behind}
	}
	original := rule(Template, "")
	for name, c := range map[string]struct {
		dump []host.IPTables
		want host.IPTables
	}{
		"complete":         {[]host.IPTables{rule(services, ""), original}, original},
		"missing copy":     {[]host.IPTables{original}, rule(Template, services)},
		"misplaced copy":   {[]host.IPTables{rule(services, "DROP"), original}, rule(Template, services)},
		"missing original": {[]host.IPTables{rule(services, "")}, rule(Template, Template)},
		"another chain":    {[]host.IPTables{rule("FORWARD", "DROP")}, rule("FORWARD", "DROP")},
	} {
		got := Fold(c.dump, func(chain string) bool { return chain == services })
		if !slices.Equal(got, []host.IPTables{c.want}) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
