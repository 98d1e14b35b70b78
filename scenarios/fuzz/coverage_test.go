package fuzz

import "testing"

func TestTextsWithoutNumbers(t *testing.T) {
	const flow = "table=5,priority=200,ip,nw_dst=10.0.1.0/24 actions=set_field:0x1f->reg0,goto_table:6"
	for text, want := range map[string]string{
		flow: "table=N,priority=N,ip,nw_dst=N/N actions=set_field:N->reg0,goto_table:N",
		"dev _ lladdr aa:bb:cc:dd:ee:ff to fe80::1": "dev _ lladdr N to N",
		"ipv6,ct_state=+new actions=dec_ttl,drop":   "ipv6,ct_state=+new actions=dec_ttl,drop",
	} {
		if got := withoutNumbers(text); got != want {
			t.Errorf("%s\nbecomes %s\nwant    %s", text, got, want)
		}
	}
}
