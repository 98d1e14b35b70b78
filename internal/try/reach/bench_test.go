//go:build unix

package reach_test

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// apps returns manifests with the given numbers of nodes and Deployments. Each Deployment has a Service.
func apps(nodes, workloads, replicas, ports int) string {
	var b strings.Builder
	for i := range nodes {
		fmt.Fprintf(&b, "---\n{apiVersion: v1, kind: Node, metadata: {name: node-%d}}\n", i)
	}
	var declared, served []string
	for i := range ports {
		declared = append(declared, fmt.Sprintf("{containerPort: %d}", 8000+i))
		served = append(served, fmt.Sprintf("{name: p%d, port: %d, targetPort: %d}", i, 80+i, 8000+i))
	}
	for i := range workloads {
		name := fmt.Sprint("app", i)
		b.WriteString(deployment(name, replicas, "", strings.Join(declared, ", ")))
		b.WriteString(service(name, name, "", strings.Join(served, ", ")))
	}
	return b.String()
}

// workloadsWithPolicies returns the given number of workloads of five Pods. Each has a Service, and a policy that
// allows ingress from the next workload, and egress to the previous one and to DNS.
func workloadsWithPolicies(workloads int) string { return workloadsWithPeers(workloads, app) }

// appAnywhere returns a peer that selects the app name in every namespace.
func appAnywhere(name string) string {
	return "{namespaceSelector: {}, podSelector: {matchLabels: {app: " + name + "}}}"
}

func workloadsWithPeers(workloads int, app func(name string) string) string {
	var b strings.Builder
	for i := range workloads {
		name := fmt.Sprint("app", i)
		b.WriteString(deployment(name, 5, "", "{containerPort: 8080}") +
			service(name, name, "", "{port: 80, targetPort: 8080}"))
		b.WriteString(policy(name, fmt.Sprintf("ingress: [{from: [%s], ports: [{port: 8080}]}], egress: [{to: [%s]}, "+
			"%s]",
			app(fmt.Sprint("app", (i+1)%workloads)), app(fmt.Sprint("app", (i+workloads-1)%workloads)), toDNS)))
	}
	return b.String()
}

// inNamespaces repeats manifests in n namespaces.
func inNamespaces(n int, manifests string) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(strings.ReplaceAll(manifests, "metadata: {name:",
			fmt.Sprintf("metadata: {namespace: n%d, name:", i)))
	}
	return b.String()
}

func processorTime(b *testing.B, manifests string) time.Duration {
	used := func() time.Duration {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	runtime.GC()
	before := used()
	if t := try(b, manifests, 1); !t.OK || t.String() == "" {
		b.Fatalf("%.2000s", t)
	}
	return used() - before
}

// Ten times the Pods, policies, replicas or ports cost at most 13 times the processor time, from reading to printing.
func BenchmarkTenTimes(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // as in the command
	for _, c := range []struct {
		name string
		of   func(times int) string
	}{
		{"Pods", func(n int) string { return apps(20, 40*n, 5, 1) }},
		{"policies", func(n int) string { return workloadsWithPolicies(100 * n) }},
		{"policies for labels in all namespaces", func(n int) string { return workloadsWithPeers(101*n, appAnywhere) }},
		{"policies for all namespaces", func(n int) string {
			return inNamespaces(21*n, workloadsWithPeers(5, func(string) string { return "{namespaceSelector: {}}" }))
		}},
		{"replicas", func(n int) string { return apps(20, 1, 200*n, 1) }},
		{"ports", func(n int) string { return apps(3, 1, 3, 100*n) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			var ratios, seconds []float64
			for b.Loop() {
				for range 5 { // a single ratio varies by a third
					var one time.Duration
					for range 3 {
						one += processorTime(b, c.of(1)) / 3
					}
					ten := processorTime(b, c.of(10))
					ratios, seconds = append(ratios, float64(ten)/float64(one)), append(seconds, ten.Seconds())
				}
			}
			slices.Sort(ratios)
			slices.Sort(seconds)
			ratio := ratios[len(ratios)/2]
			b.ReportMetric(ratio, "times")
			b.ReportMetric(seconds[len(seconds)/2], "cpu-s")
			if ratio > 13 {
				b.Errorf("found %.1f times the processor time, allowed: 13", ratio)
			}
		})
	}
}

func BenchmarkLarge(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	for _, c := range []struct{ name, manifests string }{
		{"5000 Pods on 50 nodes", apps(50, 1000, 5, 1)},
		{"1000 Pods with 200 policies", workloadsWithPolicies(200)},
		{"5000 Pods with 1000 policies", workloadsWithPolicies(1000)},
	} {
		b.Run(c.name, func(b *testing.B) {
			for b.Loop() {
				b.ReportMetric(processorTime(b, c.manifests).Seconds(), "cpu-s")
			}
		})
	}
}
