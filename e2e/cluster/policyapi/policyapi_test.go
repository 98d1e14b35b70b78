// Package policyapi runs the conformance tests of sigs.k8s.io/network-policy-api against the cluster that KUBECONFIG
// names: see ../policy-api.sh. It is a separate module, so that Towtank does not depend on their code.
package policyapi

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/network-policy-api/apis/v1beta1"
	"sigs.k8s.io/network-policy-api/conformance/tests"
	"sigs.k8s.io/network-policy-api/conformance/utils/config"
	"sigs.k8s.io/network-policy-api/conformance/utils/suite"
)

var beforeSCTP = flag.String("before-sctp", "", "a shell `command` to run before each check of SCTP")

func TestConformance(t *testing.T) {
	path := os.Getenv("KUBECONFIG")
	if path == "" {
		t.Fatal("KUBECONFIG is not set: make conformance-policy-api runs these tests")
	}
	rest, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		t.Fatal(err)
	}
	rest.QPS = -1 // no limit
	if *beforeSCTP != "" {
		rest.Wrap(func(next http.RoundTripper) http.RoundTripper { return sctpHook{next} })
	}
	objects, err := client.New(rest, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := v1beta1.Install(objects.Scheme()); err != nil {
		t.Fatal(err)
	}
	clients, err := kubernetes.NewForConfig(rest)
	if err != nil {
		t.Fatal(err)
	}
	s := suite.New(suite.Options{
		Client: objects, ClientSet: clients, KubeConfig: *rest, EnableAllSupportedFeatures: true,
		CleanupBaseResources: true,
		// A check of a denial waits this long, twice. The nodes are on one machine.
		TimeoutConfig: config.TimeoutConfig{RequestTimeout: time.Second},
	})
	s.Setup(t)
	s.Run(t, tests.ConformanceTests)
}

// sctpHook is an http.RoundTripper that runs the -before-sctp command before each exec request that makes a Pod connect
// over SCTP.
type sctpHook struct{ next http.RoundTripper }

func (h sctpHook) RoundTrip(r *http.Request) (*http.Response, error) {
	if slices.Contains(r.URL.Query()["command"], "--protocol=sctp") {
		if out, err := exec.Command("sh", "-c", *beforeSCTP).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("-before-sctp: %w: %s", err, out)
		}
	}
	return h.next.RoundTrip(r)
}
