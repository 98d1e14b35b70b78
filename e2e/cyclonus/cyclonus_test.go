package cyclonus

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/mattfenwick/cyclonus/pkg/connectivity"
	"github.com/mattfenwick/cyclonus/pkg/connectivity/probe"
	"github.com/mattfenwick/cyclonus/pkg/generator"
	"github.com/sirupsen/logrus"
	corev1 "k8s.io/api/core/v1"

	"towtank/sim"
)

var (
	all      = flag.Bool("all", false, "run the cases that Cyclonus leaves out by default, too")
	ipv6     = flag.Bool("ipv6", false, "make the cluster IPv6 only")
	datapath = flag.String("datapath", "netdev", "the datapath of the switches: netdev, or system for the kernel's")
)

// unusual lists the tags of the cases that "cyclonus generate" leaves out by default.
var unusual = []string{
	generator.TagMultiPeer, generator.TagUpstreamE2E, generator.TagExample, generator.TagEndPort,
	generator.TagNamespacesByDefaultLabel,
}

// ignoreLoopback excludes a Pod's connections to itself, which Towtank always allows, whatever Cyclonus predicts.
const ignoreLoopback = true

func TestMain(m *testing.M) {
	logrus.SetLevel(logrus.ErrorLevel)
	os.Exit(m.Run())
}

// setUp creates a simulated cluster with the Pods and Services of "cyclonus generate". It also returns an interpreter
// for that cluster, and the generated cases that have none of the tags in without.
func setUp(t *testing.T, o sim.Options, without []string) (*tank, *connectivity.Interpreter, []*generator.TestCase) {
	o.V4, o.V6 = !*ipv6, *ipv6
	o.Datapath = *datapath
	k, err := newTank(o)
	if err != nil {
		t.Fatal(err)
	}
	namespaces := []string{"x", "y", "z"}
	resources, err := probe.NewDefaultResources(k, namespaces, []string{"a", "b", "c"}, []int{80, 81},
		[]corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP}, nil, 1, false, "images")
	if err != nil {
		t.Fatal(err)
	}
	inBlocks, err := resources.GetPod("z", "c")
	if err != nil {
		t.Fatal(err)
	}
	interpreter := connectivity.NewInterpreter(k, resources, &connectivity.InterpreterConfig{
		ResetClusterBeforeTestCase: true, VerifyClusterStateBeforeTestCase: true, IgnoreLoopback: ignoreLoopback,
		JobTimeoutSeconds: 1,
	})
	cases := generator.NewTestCaseGenerator(true, inBlocks.IP, namespaces, nil, without).GenerateTestCases()
	return k, interpreter, cases
}

// The cases are divided among a few clusters, which run in parallel. No probe is retried.
func TestGeneratedCases(t *testing.T) {
	const clusters = 4
	without, want := unusual, 112
	if *all {
		without, want = nil, 230
	}
	var passed, probes atomic.Int64
	t.Cleanup(func() { t.Logf("%d of %d cases passed, with %d probes", passed.Load(), want, probes.Load()) })
	for n := range clusters {
		t.Run(fmt.Sprint("cluster ", n+1), func(t *testing.T) {
			t.Parallel()
			k, interpreter, cases := setUp(t, sim.DefaultOptions(uint64(n+1)), without)
			if len(cases) != want {
				t.Fatalf("Cyclonus has %d cases, want %d", len(cases), want)
			}
			for i := n; i < len(cases); i += clusters {
				t.Run(fmt.Sprint(i+1, " ", cases[i].Description), func(t *testing.T) {
					result := interpreter.ExecuteTestCase(cases[i])
					if result.Err != nil {
						t.Fatal(result.Err)
					}
					if !result.Passed(ignoreLoopback) {
						t.Fatal(explain(result))
					}
					passed.Add(1)
				})
			}
			if err := k.settle(); err != nil {
				t.Error(err)
			}
			probes.Add(int64(k.probes))
		})
	}
}

// explain returns the policies and the verdicts of the steps that failed.
func explain(result *connectivity.Result) (text string) {
	for i, step := range result.Steps {
		if step.Passed(ignoreLoopback) {
			continue
		}
		text += fmt.Sprintf("\nstep %d:\n", i+1)
		for _, p := range step.KubePolicies {
			text += connectivity.PrintNetworkPolicy(p) + "---\n"
		}
		text += "want:\n" + step.SimulatedProbe.RenderTable() + "got:\n" + step.LastKubeProbe().RenderTable()
	}
	return text
}

// The harness can detect errors: a deny-all case must fail if the agents do not enforce policies.
func TestCaseFailsWithoutEnforcement(t *testing.T) {
	options := sim.DefaultOptions(1)
	options.NetworkPolicy = "off"
	_, interpreter, cases := setUp(t, options, nil)
	i := slices.IndexFunc(cases, func(c *generator.TestCase) bool { return c.Tags[generator.TagDenyAll] })
	if i < 0 {
		t.Fatal("no case denies everything")
	}
	if result := interpreter.ExecuteTestCase(cases[i]); result.Err != nil || result.Passed(ignoreLoopback) {
		t.Errorf("%s: error %v, want a verdict that differs", cases[i].Description, result.Err)
	}
}
