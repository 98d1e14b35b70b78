package tank_test

import (
	"fmt"

	"github.com/onsi/gomega"

	"towtank/tank"
)

// exampleT stands in for the *testing.T of a test.
type exampleT struct{ cleanup func() }

func (*exampleT) Helper()                           {}
func (t *exampleT) Cleanup(f func())                { t.cleanup = f }
func (*exampleT) Failed() bool                      { return false }
func (*exampleT) Logf(format string, args ...any)   { fmt.Printf(format, args...) }
func (*exampleT) Errorf(format string, args ...any) { fmt.Printf(format, args...) }
func (*exampleT) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
func (*exampleT) Skipf(format string, args ...any)  { panic(fmt.Sprintf(format, args...)) }

func Example() {
	t := &exampleT{}
	k := tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.Apply(deployment(2), service()).CreatePod("default/client", "n1")
	fmt.Println(k.Connection("default/client", "svc/default/web", "count=20").Try().Backends)
	// Output: [default/web-0:8080 default/web-1:8080]
}

func ExampleBeDenied() {
	t := &exampleT{}
	g, k := gomega.NewWithT(t), tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.Apply(deployment(1), closed).CreatePod("default/client", "n2")
	g.Expect(k.Connection("default/client", "default/web-0")).To(tank.BeDenied())
	fmt.Println(k.Connection("default/web-0", "default/client").Try().Verdict)
	// Output: ok
}

// A node forwards while its agent is dead, and not when its switch has lost the flows, too.
func ExampleTank_Do() {
	t := &exampleT{}
	k := tank.Start(t, tank.AutoSettle(), tank.Nodes("a", "b"), tank.With("ip=dual"))
	defer t.cleanup()

	k.CreatePod("default/one", "a").CreatePod("default/two", "b").Settle()
	across := k.Connection("default/one", "default/two", "family=v6")
	for _, step := range []string{"agent a kill", "ovs a restart", "agent a start"} {
		k.Do(step)
		fmt.Println(step+":", across.Try().Verdict)
	}
	// Output:
	// agent a kill: ok
	// ovs a restart: drop
	// agent a start: ok
}
