package egress

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
)

// The flattened routes are disjoint, and give each address the exit of the first route that matches it.
func TestFlattenKeepsEveryExit(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{byte(i)}) }
	network := func() netip.Prefix { return netip.PrefixFrom(address(rng.IntN(256)), rng.IntN(9)).Masked() }
	for range 500 {
		var list routes
		for range rng.IntN(8) {
			list = append(list, route{exit{egress: fmt.Sprint(rng.IntN(3)), how: selected}, network(),
				[]netip.Prefix{network(), network()}[:rng.IntN(3)]})
		}
		usual, others := list.flatten(false)
		for i := range 256 {
			has := func(p netip.Prefix) bool { return p.Contains(address(i)) }
			misses := func(r route) bool { return !has(r.to) || slices.ContainsFunc(r.except, has) }
			want := append(slices.DeleteFunc(slices.Clone(list), misses), route{})[0].exit
			got := append(slices.DeleteFunc(slices.Clone(others), misses), route{exit: usual})
			if len(got) > 2 || got[0].exit != want {
				t.Fatalf("%v: %s has the routes %v, want the exit %v", list, address(i), got, want)
			}
		}
	}
}
