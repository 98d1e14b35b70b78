package lang

import (
	"fmt"
	"slices"
	"strings"

	"towtank/agent/config"
)

// thresholdParts returns a parser and printer (a part) for each threshold in t. Each accepts numbers from the smallest
// value that works up to the value used in production.
func thresholdParts(t *config.Thresholds) []part {
	return []part{
		number("groupBits", &t.GroupBits, 4, 8),
		number("buckets", &t.Buckets, 2, 600),
		number("groupIDBits", &t.GroupIDBits, 1, 31),
		number("firstPortion", &t.FirstPortion, 1, 200),
		number("wirings", &t.Wirings, 1, 8),
		number("conjunctions", &t.Conjunctions, 1, 4000),
		number("ruleHashBits", &t.RuleHashBits, 1, 24),
		number("rulesPerHash", &t.RulesPerHash, 1, 254),
		number("relayPeers", &t.RelayPeers, 1, 500),
		number("standIns", &t.StandIns, 1, 16384),
		number("domainAddresses", &t.DomainAddresses, 4, 1024),
	}
}

// thresholds describes the option thresholds=NAME:N,…, which is stored in *v. The option lowers the sizes at which
// agents change strategy, so that small scenarios can reach those sizes.
func thresholds(v *config.Thresholds) part {
	return field("thresholds", "NAME:N,…", v, parseThresholds, func(t config.Thresholds) string {
		var set []string
		for _, p := range thresholdParts(&t) {
			if p.isSet() {
				set = append(set, p.name+":"+p.text())
			}
		}
		return strings.Join(set, ",")
	})
}

func parseThresholds(list string) (config.Thresholds, error) {
	var t config.Thresholds
	parts := thresholdParts(&t)
	var names []string
	for _, p := range parts {
		names = append(names, p.name)
	}
	for item := range strings.SplitSeq(list, ",") {
		name, value, _ := strings.Cut(item, ":")
		if _, err := oneOf(name, names...); err != nil {
			return t, err
		}
		if err := parts[slices.Index(names, name)].read("=", value); err != nil {
			return t, fmt.Errorf("%s: %w", name, err)
		}
	}
	return t, nil
}
