package cli_test

import "testing"

func TestTryEnforcesPoliciesIfTheSettingsOmitTheMode(t *testing.T) {
	closed := api + object("NetworkPolicy", "all", "spec: {podSelector: {}}")
	for _, settings := range []string{"{trafficMode: encap}", "{networkPolicy: null}"} {
		configMap := object("ConfigMap", "towtank-agent", `data: {settings.yaml: "`+settings+`"}`)
		expectOf(t, closed+configMap, "", 0, "no rule admits")
	}
}
