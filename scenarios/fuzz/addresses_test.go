package fuzz_test

import (
	"regexp"
	"testing"

	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
)

// The machine 172.18.0.11 is fd00:18::11, not fd00:18::b. A scenario that names the latter passes, but tests nothing.
// So each IPv6 address with up to two digits must have an IPv4 counterpart in some seed.
func TestIPv6AddressesFollowThePlan(t *testing.T) {
	slow.Test(t)
	address := regexp.MustCompile(`172\.18\.0\.(\d+)|fd00:18::([0-9a-f]{1,2})[^0-9a-f:]`)
	v4 := map[string]bool{}
	v6 := map[string]uint64{}
	for seed := uint64(1); seed <= 300; seed++ {
		f, err := fuzz.Generate(seed, fuzz.DefaultConfig())
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range address.FindAllStringSubmatch(string(f.Format()), -1) {
			if m[1] != "" {
				v4[m[1]] = true
			} else {
				v6[m[2]] = seed
			}
		}
	}
	if len(v6) == 0 {
		t.Error("no seed names an IPv6 address")
	}
	for host, seed := range v6 {
		if !v4[host] {
			t.Errorf("seed %d names fd00:18::%s, but none names 172.18.0.%[2]s", seed, host)
		}
	}
}
