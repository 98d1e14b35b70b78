package main

import (
	"go/types"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// promised has the packages that the manual shows, each with the names that users can rely on. nil stands for all
// exported names.
var promised = map[string][]string{
	"towtank/tank":                             nil,
	"towtank/tank/suite":                       nil,
	"towtank/agent/apis/crd/v1beta1":           nil,
	"towtank/agent/apis/crd/v1beta1/clientset": nil,
	"towtank/e2e/suites":                       {"Use"},
	"towtank/scenarios/spec":                   {"RunFile"},
	"towtank/deploy":                           {"CRDs"},
}

// compareGoAPI returns the changes since a release that would keep a program from compiling that follows its manual.
func compareGoAPI(released, current *module) (breaks []string) {
	for _, before := range released.packages {
		names, isPromised := promised[before.Path()]
		if !isPromised {
			continue
		}
		prefix := "Go API of " + before.Path() + ": "
		i := slices.IndexFunc(current.packages, func(p *types.Package) bool { return p.Path() == before.Path() })
		if i < 0 {
			breaks = append(breaks, prefix+"removed")
			continue
		}
		for _, change := range apidiff.Changes(before, current.packages[i]).Changes {
			name, _, _ := strings.Cut(change.Message, ":")
			if !change.Compatible && (names == nil || slices.Contains(names, name)) {
				breaks = append(breaks, prefix+change.Message)
			}
		}
	}
	return breaks
}
