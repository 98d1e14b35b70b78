//go:build linux

package suites

import (
	"reflect"
	"testing"

	"towtank/e2e/netns"
	"towtank/e2e/ovsdummy"
	"towtank/scenarios/spec/backend"
)

func TestUseSelectsTheRequestedBackend(t *testing.T) {
	simulator := backend.Run
	t.Cleanup(func() { backend.Run = simulator })
	for name, want := range map[string]any{"sim": simulator, "ovsdummy": ovsdummy.Run, "netns": netns.Run} {
		t.Setenv(backend.Variable, name)
		backend.Run = simulator
		Use()
		if reflect.ValueOf(backend.Run).Pointer() != reflect.ValueOf(want).Pointer() {
			t.Errorf("%s=%s selects another backend", backend.Variable, name)
		}
	}
}
