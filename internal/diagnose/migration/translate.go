// Package migration translates Antrea's configuration into Towtank's settings, and lists what has no translation. The
// tables in keys.go decide what happens to each key.
package migration

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/agent/config/settings"
)

// The keys of the ConfigMap antrea-config.
const (
	agentFile      = "antrea-agent.conf"
	controllerFile = "antrea-controller.conf"
	cniFile        = "antrea-cni.conflist"
)

const nodePortAddressesKey = "antreaProxy.nodePortAddresses"

// Translation is the result of Translate.
type Translation struct {
	// Settings is a complete and valid settings file for Towtank's agents, by the names of the settings.
	Settings map[string]any
	Losses   []Loss
	// Obstacle is the reason why the cluster cannot migrate at all, or "". The other fields are then of no use.
	Obstacle string

	isProxyOff bool // Antrea leaves Services to kube-proxy
}

// Loss is a part of Antrea's configuration that Translation.Settings does not reproduce.
type Loss struct {
	// Key is a dotted path, and Value is JSON.
	Key, Value string
	// Why describes the consequence, and the remedy if there is one.
	Why string
}

// Translate translates the data of the ConfigMap antrea-config. It returns an error if a file cannot be parsed.
func Translate(data map[string]string) (*Translation, error) {
	if _, found := data[agentFile]; !found {
		return nil, fmt.Errorf("%s is missing", agentFile)
	}
	// Antrea always enforces policies. With the empty list, agents read the Service CIDRs from the cluster.
	t := &Translation{Settings: map[string]any{"networkPolicy": config.PolicyEnforce, "serviceCIDRs": []any{}}}
	for _, file := range []string{agentFile, controllerFile} {
		var document any
		if err := yaml.Unmarshal([]byte(data[file]), &document); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		section, isMap := document.(map[string]any)
		if document != nil && !isMap {
			return nil, fmt.Errorf("%s: found no keys, allowed: lines such as trafficEncapMode: encap", file)
		}
		t.isProxyOff = t.isProxyOff || isOff(section, "antreaProxy", "enable") ||
			isOff(section, "featureGates", "AntreaProxy")
		t.addSection("", section)
	}
	if t.Settings["proxyAll"] == true && t.Settings["nodePortAddresses"] == nil && !t.loses(nodePortAddressesKey) {
		// Antrea then serves node ports on all addresses of the host, and Towtank only on those in the Node's status.
		t.Settings["nodePortAddresses"] = []any{"0.0.0.0/0", "::/0"}
	}
	var cni struct{ Plugins []struct{ Type string } }
	if err := yaml.Unmarshal([]byte(data[cniFile]), &cni); err != nil {
		return nil, fmt.Errorf("%s: %w", cniFile, err)
	}
	for _, plugin := range cni.Plugins {
		if plugin.Type != "antrea" && plugin.Type != "portmap" {
			t.lose("CNI plugin", plugin.Type, "if Pods need it, add it to the chart value cni.plugins")
		}
	}
	return t, nil
}

// isOff reports whether a key in a section of Antrea's configuration file is false.
func isOff(file map[string]any, section, key string) bool {
	values, _ := file[section].(map[string]any)
	return values[key] == false
}

func (t *Translation) loses(key string) bool {
	return slices.ContainsFunc(t.Losses, func(loss Loss) bool { return loss.Key == key })
}

// UseClusterDNS names the cluster's DNS Service, as namespace/name, if the settings list resolvers. Such a list turns
// off the agents' search for that Service.
func (t *Translation) UseClusterDNS(service string) {
	if resolvers, isListed := t.Settings["resolvers"].([]any); isListed {
		resolvers[0] = service // see asResolvers
	}
}

// Lines returns the settings as the sorted lines of a YAML file.
func (t *Translation) Lines() []string {
	text, _ := yaml.Marshal(t.Settings) // the values came from YAML
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// addSection translates the keys of a map in Antrea's configuration. prefix is the map's path and a dot, or "".
func (t *Translation) addSection(prefix string, section map[string]any) {
	names := slices.Sorted(maps.Keys(section))
	if i := slices.Index(names, "noSNAT"); i >= 0 { // it is valid only once trafficEncapMode is translated
		names = append(slices.Delete(names, i, i+1), "noSNAT")
	}
	for _, name := range names {
		key := prefix + name
		value := section[name]
		r, hasRule := rules[key]
		inner, isSection := value.(map[string]any)
		switch {
		case slices.Contains([]string{"null", `""`, "[]"}, asJSON(value)):
		case hasRule:
			t.apply(r, key, value)
		case isSection:
			t.addSection(key+".", inner)
		case !isIgnored(key):
			// The default of an unknown key is unknown too, so even false or 0 may be a choice.
			t.lose(key, value, "Towtank does not know this key")
		}
	}
}

func isIgnored(key string) bool {
	if gate, isGate := strings.CutPrefix(key, "featureGates."); isGate {
		return slices.Contains(ignoredGates, gate)
	}
	return slices.ContainsFunc(ignoredKeys, func(k string) bool { return strings.HasPrefix(key+".", k+".") })
}

// apply follows the rule r for one key. A value that Towtank's agents would reject becomes a loss.
func (t *Translation) apply(r rule, key string, value any) {
	if strings.EqualFold(fmt.Sprint(value), r.usual) || (r.withoutProxy && !t.isProxyOff) ||
		(r.withProxy && t.isProxyOff) {
		return
	}
	if r.setting == "trafficMode" && strings.EqualFold(fmt.Sprint(value), policyOnlyMode) {
		t.Obstacle = key + " is " + policyOnlyMode + ": " + policyOnlyObstacle
		return
	}
	if r.setting == "" {
		t.lose(key, value, r.loss)
		return
	}
	converted := value
	if r.convert != nil {
		converted = r.convert(value)
	}
	if list, isList := converted.([]any); isList { // several keys may fill one list
		earlier, _ := t.Settings[r.setting].([]any)
		converted = slices.Concat(earlier, list)
	}
	next := maps.Clone(t.Settings)
	next[r.setting] = converted
	parsed, err := settings.Parse([]byte(asJSON(next)))
	if err == nil {
		err = parsed.Validate()
	}
	if err != nil {
		t.lose(key, value, fmt.Sprintf("Towtank rejects this value (%v)", err))
		return
	}
	t.Settings = next
}

func (t *Translation) lose(key string, value any, why string) {
	loss := Loss{Key: key, Value: asJSON(value), Why: why}
	if !slices.Contains(t.Losses, loss) { // the agent and the controller share some keys
		t.Losses = append(t.Losses, loss)
	}
}

func asJSON(value any) string {
	text, _ := json.Marshal(value) // the value came from YAML
	return string(text)
}

// oneOf returns a conversion to the given spellings of a mode, because Antrea ignores the case of modes.
func oneOf(spellings ...string) func(any) any {
	return func(value any) any {
		for _, s := range spellings {
			if strings.EqualFold(fmt.Sprint(value), s) {
				return s
			}
		}
		return value
	}
}

func asList(value any) any { return []any{value} }

func asSeconds(value any) any { return asJSON(value) + "s" }

// asResolvers converts the DNS server that Antrea's agent asks, which may have a port, to a list of resolvers. Pods may
// ask that server too, but most ask the cluster's DNS Service, so the list has both. A port other than 53 stays, so
// that the value is rejected.
func asResolvers(value any) any {
	if at, err := netip.ParseAddrPort(fmt.Sprint(value)); err == nil && at.Port() == 53 {
		value = at.Addr().String()
	}
	return []any{"kube-system/kube-dns", value}
}

// asAddressLimit converts maxEgressIPsPerNode. To Antrea 0 means the default, and to Towtank it means no addresses.
func asAddressLimit(value any) any {
	if value == float64(0) {
		return 255
	}
	return value
}
