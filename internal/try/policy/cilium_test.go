package policy

import "testing"

func TestCiliumRulesThatAffectOthers(t *testing.T) {
	for rule, translated := range map[string]bool{
		`{"fromEntities": ["world"]}`:                          true,
		`{"fromEntities": ["world"], "fromEndpoints": [{}]}`:   false,
		`{"fromRequires": [{"matchLabels": {"env": "prod"}}]}`: false,
	} {
		spec := `{"endpointSelector": {}, "ingress": [{"fromEndpoints": [{}]}, ` + rule + `]}`
		if got := OfCilium(Origin{Namespace: "shop"}, []byte(spec)) != nil; got != translated {
			t.Errorf("a policy with %s is translated: %t, want %t", rule, got, translated)
		}
	}
}
