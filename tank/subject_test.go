package tank_test

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

// isolatedT runs a test of a cluster, and records its failures and its log.
type isolatedT struct {
	cleanups []func()
	failed   bool
	output   strings.Builder
}

func (*isolatedT) Helper()                            {}
func (t *isolatedT) Cleanup(f func())                 { t.cleanups = append(t.cleanups, f) }
func (t *isolatedT) Failed() bool                     { return t.failed }
func (t *isolatedT) Logf(format string, args ...any)  { fmt.Fprintf(&t.output, format+"\n", args...) }
func (t *isolatedT) Skipf(format string, args ...any) { t.Fatalf(format, args...) }

func (t *isolatedT) Errorf(format string, args ...any) {
	t.failed = true
	t.Logf(format, args...)
}

func (t *isolatedT) Fatalf(format string, args ...any) {
	t.Errorf(format, args...)
	runtime.Goexit()
}

// outcome returns "fails", "note" or "passes".
func (t *isolatedT) outcome() string {
	switch {
	case t.failed:
		return "fails"
	case strings.Contains(t.output.String(), "tank: note:"):
		return "note"
	}
	return "passes"
}

const shopObjects = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: client}}}, externalIPPool: pool}
`

// shop is a cluster in which a client on n1 reaches a server on n2, and the outside through an Egress IP on n2.
type shop struct {
	Gomega
	k *tank.Tank
	// misspelt is a name that the method name spoils, and off is a node that the method spoil powers off.
	misspelt, off string
	// names lists the arguments of the method name.
	names []string
}

func (s *shop) name(text string) string {
	s.names = append(s.names, text)
	if text == s.misspelt {
		return text + "1"
	}
	return text
}

func (s *shop) spoil() {
	if s.off != "" {
		s.k.Do("[noop] node-down " + s.off).Advance(2 * time.Second)
	}
}

func (s *shop) connection(target string) tank.Connection {
	s.spoil()
	return s.k.Connection(s.name("default/client"), s.name(target))
}

func (s *shop) stream(target string) tank.Stream {
	stream := s.k.Connection(s.name("default/client"), s.name(target)).Stream("every=1s")
	s.k.Advance(time.Second)
	s.spoil()
	return stream
}

func (s *shop) address() tank.Address {
	s.spoil()
	return s.k.Address(s.name("172.18.0.50"))
}

func (s *shop) closed() *shop {
	s.k.Apply(closed).Settle()
	return s
}

// run runs the test in a new cluster with the given defaults.
func (s *shop) run(test func(*shop)) *isolatedT {
	t := &isolatedT{}
	inGoroutine := func(f func()) { // Fatalf ends the goroutine
		done := make(chan struct{})
		go func() {
			defer close(done)
			f()
		}()
		<-done
	}
	inGoroutine(func() {
		s.Gomega = NewWithT(t)
		s.k = tank.Start(t, tank.AutoSettle())
		s.k.Do("label node/n2 egress=yes", "external ext", "pod default/client node=n1 app=client",
			"pod default/web node=n2 app=web").Apply(shopObjects).Settle()
		test(s)
	})
	for _, cleanup := range slices.Backward(t.cleanups) {
		inGoroutine(cleanup)
	}
	return t
}

const svc = "svc/default/web"

// matcherUses has passing uses of each exported matcher. Their names begin with the matcher's name.
var matcherUses = map[string]struct {
	test func(*shop)
	// accepted gives the reason for each spoilt variant that still passes without a note, by the node that is off.
	accepted map[string]string
}{
	"BeAnswered": {test: func(s *shop) { s.Expect(s.connection(svc)).To(tank.BeAnswered()) }},
	"BeAnswered, negated": {
		test: func(s *shop) { s.Expect(s.closed().connection(svc)).NotTo(tank.BeAnswered()) },
	},
	"BeAnsweredBy": {test: func(s *shop) { s.Expect(s.connection(svc)).To(tank.BeAnsweredBy(s.name("default/web"))) }},
	"BeAnsweredBy, negated": {test: func(s *shop) {
		s.Expect(s.connection("ext")).NotTo(tank.BeAnsweredBy(s.name("default/web")))
	}},
	"BeAnsweredBy, of a stream": {test: func(s *shop) {
		s.Expect(s.stream(svc)).To(tank.BeAnsweredBy(s.name("default/web")))
	}},
	"BeSpreadOver": {test: func(s *shop) { s.Expect(s.connection(svc)).To(tank.BeSpreadOver(s.name("default/web"))) }},
	"BeSpreadOver, negated": {test: func(s *shop) {
		s.Expect(s.connection("ext")).To(Not(tank.BeSpreadOver(s.name("default/web"))))
	}},
	"ArriveFrom": {test: func(s *shop) { s.Expect(s.connection("ext")).To(tank.ArriveFrom(s.name("egress/out"))) }},
	"ArriveFrom, negated": {test: func(s *shop) {
		s.Expect(s.connection(svc)).NotTo(tank.ArriveFrom(s.name("egress/out")))
	}},
	"ArriveFrom, as an alternative": {
		test: func(s *shop) {
			s.Expect(s.connection("ext")).To(Or(tank.ArriveFrom(s.name("egress/out")), tank.BeDropped()))
		},
		accepted: map[string]string{"n2": "the test says that a drop is right too"},
	},
	"BeDenied": {
		test: func(s *shop) { s.Expect(s.closed().connection(svc)).To(tank.BeDenied()) },
	},
	"BeDenied, negated": {test: func(s *shop) { s.Expect(s.connection(svc)).NotTo(tank.BeDenied()) }},
	"BeDropped": {
		test: func(s *shop) { s.Expect(s.closed().connection(svc)).To(tank.BeDropped()) },
	},
	"BeDropped, negated": {test: func(s *shop) { s.Expect(s.connection(svc)).NotTo(tank.BeDropped()) }},
	"BeRejected": {test: func(s *shop) {
		s.spoil()
		s.Expect(s.k.Connection(s.name("default/client"), s.name("default/web")+":81")).To(tank.BeRejected())
	}},
	"BeRejected, negated": {
		test:     func(s *shop) { s.Expect(s.connection(svc)).NotTo(tank.BeRejected()) },
		accepted: map[string]string{"n2": "a drop is the usual alternative to a refusal"},
	},
	"Experience": {test: func(s *shop) {
		s.Expect(s.connection(svc)).To(tank.Experience("source!=" + s.name("egress/out")))
	}},
	"LoseNothing": {test: func(s *shop) { s.Expect(s.stream(svc)).To(tank.LoseNothing()) }},
	"LoseNothing, through a balancer": {
		test: func(s *shop) {
			s.k.Patch("service", "default/web", `{"spec":{"type":"LoadBalancer"}}`)
			stream := s.k.Connection(s.name("ext"), s.name("lb/default/web")).Stream("every=1s", "balancer=gcp")
			s.k.Advance(time.Second)
			s.spoil()
			s.Expect(stream).To(tank.LoseNothing())
		},
	},
	"HaveOutageAtMost": {test: func(s *shop) { s.Expect(s.stream(svc)).To(tank.HaveOutageAtMost(5 * time.Second)) }},
	"NeverArrive": {
		test:     func(s *shop) { s.Expect(s.closed().stream(svc)).To(tank.NeverArrive()) },
		accepted: map[string]string{"n2": "the policy has denied the packets before that"},
	},
	"OnlyArriveFrom": {test: func(s *shop) { s.Expect(s.stream("ext")).To(tank.OnlyArriveFrom(s.name("egress/out"))) }},
	"BeHeldBy": {
		test:     func(s *shop) { s.Expect(s.address()).To(tank.BeHeldBy(s.name("n2"))) },
		accepted: map[string]string{"n1": "the address is on n2"},
	},
	"BeHeldBy, negated": {
		test: func(s *shop) {
			s.Expect(s.address()).To(s.k.Within(time.Second, Not(tank.BeHeldBy(s.name("n1")))))
		},
		accepted: map[string]string{"n1": "the address is on n2"},
	},
	"Within": {test: func(s *shop) { s.Expect(s.connection(svc)).To(s.k.Within(time.Second, tank.BeAnswered())) }},
	"Throughout": {test: func(s *shop) {
		s.Expect(s.connection(svc)).To(s.k.Throughout(time.Second, tank.BeAnswered()))
	}},
}

// TestNoMatcherPassesWithoutASubject takes passing uses of each matcher, misspells each name, and powers off each end.
// Each result must fail, get a note, or be accepted with a reason.
func TestNoMatcherPassesWithoutASubject(t *testing.T) {
	for name, use := range matcherUses {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			plain := &shop{}
			if got := plain.run(use.test); got.outcome() != "passes" {
				t.Fatalf("the use itself has the outcome %q:\n%s", got.outcome(), &got.output)
			}
			variants := []*shop{{off: "n1"}, {off: "n2"}}
			for _, text := range plain.names {
				variants = append(variants, &shop{misspelt: text})
			}
			for _, s := range variants {
				key := cmp.Or(s.off, "misspelt "+s.misspelt)
				passes := s.run(use.test).outcome() == "passes"
				if _, isAccepted := use.accepted[key]; passes != isAccepted {
					t.Errorf("with %s spoilt: passes without a note: %t, is accepted: %t", key, passes, isAccepted)
				}
			}
		})
	}
}

func TestEachMatcherHasAUse(t *testing.T) {
	g := NewWithT(t)
	paths, err := filepath.Glob("*.go")
	g.Expect(err).NotTo(HaveOccurred())
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		g.Expect(err).NotTo(HaveOccurred())
		for _, declaration := range file.Decls {
			f, isFunc := declaration.(*ast.FuncDecl)
			if !isFunc || !f.Name.IsExported() || f.Type.Results == nil {
				continue
			}
			if strings.HasSuffix(types.ExprString(f.Type.Results.List[0].Type), "GomegaMatcher") {
				g.Expect(matcherUses).To(HaveKey(f.Name.Name))
			}
		}
	}
}

func TestCallsWithoutASubject(t *testing.T) {
	for text, c := range map[string]struct {
		test func(*shop)
		want string
	}{
		"counts nanoseconds": {
			func(s *shop) { s.Expect(s.connection(svc)).To(s.k.Throughout(30, tank.BeAnswered())) }, "fails",
		},
		"the negation of \"denied\" proves nothing": {
			func(s *shop) { s.Expect(s.k.PowerOff("n2").Connection("default/client", svc)).NotTo(tank.BeDenied()) },
			"fails",
		},
		"The fault never occurred": {
			func(s *shop) { s.k.InjectFault("n1", tank.Fault{Operation: "route"}).Settle() }, "note",
		},
		"subject_test.go:": {
			func(s *shop) { s.k.Do("agent n1 kill", "agent n1 kill") }, "fails",
		},
		"": { // one round of a loop is enough, and a mark is too
			func(s *shop) {
				for range 2 {
					s.k.KillAgent("n1")
				}
				s.k.Do("[noop] heal").NoOp(func() { s.k.Heal().Apply(shopObjects) })
			}, "passes",
		},
	} {
		g := NewWithT(t)
		got := (&shop{}).run(c.test)
		g.Expect(got.outcome()).To(Equal(c.want), "%s", &got.output)
		g.Expect(got.output.String()).To(ContainSubstring(text))
	}
}
