package lang_test

import (
	"slices"
	"testing"

	"towtank/scenarios/lang"
)

// The backend name netns also matches the kernel backend, in prefixes and in the backends command.
func TestNetnsIncludesKernel(t *testing.T) {
	for prefix, want := range map[string][]string{
		"[netns]": {"netns", "kernel"}, "[kernel]": {"kernel"}, "[netns] [!kernel]": {"netns"},
		"[!netns]": {"sim", "ovsdummy", "cluster"},
	} {
		f, err := lang.Parse("x", []byte("backends netns\nnodes n1\n"+prefix+" settle\n"))
		if err != nil {
			t.Fatal(err)
		}
		list, _ := f.Expand()
		got := slices.DeleteFunc(slices.Clone(lang.Backends), func(b string) bool { return !list[2].RunsOn(b) })
		if !slices.Equal(got, want) || !f.RunsOn("kernel") || f.RunsOn("sim") {
			t.Errorf("%s runs on %v, want %v; the file on kernel: %t", prefix, got, want, f.RunsOn("kernel"))
		}
	}
}
