package settings

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"

	"sigs.k8s.io/yaml"
)

// examples has a valid value for each setting whose type alone does not suggest one.
var examples = map[string]string{
	"defaults": `"0.6"`, "trafficMode": "encap", "tunnelType": "geneve", "loadBalancerMode": "nat",
	"membership": "local", "networkPolicy": "enforce", "flowLog": "dropped", "encryption": "preferred",
	"mtu": "1400", "serviceCIDRs": "[10.96.0.0/12]", "clusterCIDRs": "[10.244.0.0/16]",
	"skipServices": "[kube-system/kube-dns]", "resolvers": "[kube-system/kube-dns]",
	"auditEvery": "5m", "minDomainTTL": "1m", "memberTimeout": "15s", "memberRejoin": "1m", "agentGrace": "5m",
	"transportInterface": "eth1", "noSNAT": "false",
}

// findWrongType returns an error with an example for the first setting in the YAML data that has a value of the wrong
// type. It returns nil if there is none, or if data is not YAML. It decodes each setting separately, because the
// decoder's errors do not always name the field.
func findWrongType(data []byte) error {
	file, err := yaml.YAMLToJSON(data)
	if err != nil {
		return nil
	}
	var values map[string]json.RawMessage
	if err := json.Unmarshal(file, &values); err != nil {
		return fmt.Errorf("found %.80s, want one setting on each line, for example mtu: 1400", file)
	}
	for i, name := range settingNames() {
		value, isSet := values[name]
		if !isSet {
			continue
		}
		if err := yaml.Unmarshal(fmt.Appendf(nil, "%s: %s", name, value), &File[string]{}); err != nil {
			want, example := describeType(reflect.TypeFor[Settings]().Field(i).Type)
			example = cmp.Or(examples[name], example)
			return fmt.Errorf("setting %s: found %s, want %s, for example %[1]s: %[4]s", name, value, want, example)
		}
	}
	return nil
}

// describeType describes the Go type of a setting in the terms of the YAML file, and gives a value of that type.
func describeType(t reflect.Type) (description, example string) {
	switch {
	case t.Kind() == reflect.Pointer:
		return describeType(t.Elem())
	case t == reflect.TypeFor[[]netip.Prefix]():
		return "a list of CIDRs", "[192.0.2.0/24]"
	case t.Kind() == reflect.Slice:
		return "a list of strings", "[a, b]"
	case t.Kind() == reflect.Bool:
		return "true or false", "true"
	case t.Kind() == reflect.Int:
		return "a whole number", "100"
	}
	return "a string", "name"
}
