// Package controlplane runs etcd, kube-apiserver and kube-controller-manager on loopback, with their files in a
// temporary directory. Begin reading at Start.
package controlplane

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"towtank/agent/apis/kubernetes"
	"towtank/deploy"
)

// ErrMissing is wrapped by the error of Start if etcd or kube-apiserver is not installed.
var ErrMissing = errors.New("is neither in KUBEBUILDER_ASSETS nor in the PATH: " +
	"conda install -c conda-forge kubernetes-server etcd, or setup-envtest use")

// Plane is a running Kubernetes control plane.
type Plane struct {
	// Kubeconfig is the path of an administrator's kubeconfig file, which only the current user can read.
	Kubeconfig string
	Config     *rest.Config

	dir      string
	lifetime context.Context
	stop     context.CancelFunc
	running  sync.WaitGroup
	failed   chan error
}

func findProgram(program string) (string, error) {
	if dir := os.Getenv("KUBEBUILDER_ASSETS"); dir != "" {
		if path, err := exec.LookPath(filepath.Join(dir, program)); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath(program)
	if err != nil {
		return "", fmt.Errorf("%s %w", program, ErrMissing)
	}
	return path, nil
}

// Start starts etcd and the API server, and returns when the API server is ready and has Towtank's
// CustomResourceDefinitions. The parameter serviceCIDRs is the value for --service-cluster-ip-range. If withControllers
// is true and kube-controller-manager is installed, Start runs that program too.
//
// The context ctx applies only to the startup; call Stop to stop the programs.
func Start(ctx context.Context, serviceCIDRs string, withControllers bool) (_ *Plane, err error) {
	etcd, err := findProgram("etcd")
	if err != nil {
		return nil, err
	}
	server, err := findProgram("kube-apiserver")
	if err != nil {
		return nil, err
	}
	manager, missing := findProgram("kube-controller-manager")
	withControllers = withControllers && missing == nil
	p := &Plane{failed: make(chan error, 3)}
	if p.dir, err = os.MkdirTemp("", "towtank-serve-"); err != nil {
		return nil, err
	}
	p.lifetime, p.stop = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			err = errors.Join(err, p.Stop())
		}
	}()
	ports, err := freePorts(3)
	if err != nil {
		return nil, err
	}
	etcdURL := "https://127.0.0.1:" + ports[0]
	etcdPeerURL := "https://127.0.0.1:" + ports[1]
	if err := p.writeCredentials("https://127.0.0.1:" + ports[2]); err != nil {
		return nil, err
	}
	if err := p.serveEgress(); err != nil {
		return nil, err
	}
	if p.Config, err = clientcmd.BuildConfigFromFlags("", p.Kubeconfig); err != nil {
		return nil, err
	}
	client, err := kubernetes.NewForConfig(p.Config)
	if err != nil {
		return nil, err
	}
	// Other users of the machine can reach loopback too, so etcd requires a client certificate, as the API server does.
	p.supervise(etcd, "--data-dir=etcd", "--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=100",
		"--listen-client-urls="+etcdURL, "--advertise-client-urls="+etcdURL, "--listen-peer-urls="+etcdPeerURL,
		"--initial-advertise-peer-urls="+etcdPeerURL, "--initial-cluster=default="+etcdPeerURL,
		"--client-cert-auth", "--trusted-ca-file=etcd-ca.crt", "--cert-file=etcd.crt", "--key-file=etcd.key",
		"--peer-client-cert-auth", "--peer-trusted-ca-file=etcd-ca.crt", "--peer-cert-file=etcd.crt",
		"--peer-key-file=etcd.key")
	flags := []string{"--etcd-servers=" + etcdURL, "--etcd-cafile=etcd-ca.crt", "--etcd-certfile=etcd.crt",
		"--etcd-keyfile=etcd.key", "--bind-address=127.0.0.1", "--secure-port=" + ports[2],
		"--advertise-address=" + advertiseAddress(serviceCIDRs), "--endpoint-reconciler-type=none",
		"--tls-cert-file=admin.crt", "--tls-private-key-file=admin.key", "--client-ca-file=ca.crt",
		"--kubelet-client-certificate=admin.crt", "--kubelet-client-key=admin.key",
		"--kubelet-preferred-address-types=Hostname", "--authorization-mode=RBAC", "--allow-privileged",
		"--service-cluster-ip-range=" + serviceCIDRs, "--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
		"--egress-selector-config-file=egress.yaml"}
	// Simulated nodes are ready at once, so the taint of a new Node would only cost a second write.
	disabled := "--disable-admission-plugins=TaintNodesByCondition"
	if !withControllers { // nothing would create the ServiceAccounts that Pods need
		disabled += ",ServiceAccount"
	}
	p.supervise(server, slices.Concat(flags, []string{disabled}, policyFlags(ctx, server))...)
	err = p.await(ctx, "kube-apiserver", func() error {
		_, err := client.CoreV1().Services(metav1.NamespaceDefault).Get(ctx, "kubernetes", metav1.GetOptions{})
		return errors.Join(err, client.CoreV1().RESTClient().Get().AbsPath("/readyz").Do(ctx).Error())
	})
	if err == nil {
		err = p.createCRDs(ctx)
	}
	if err != nil || !withControllers {
		return p, err
	}
	p.supervise(manager, "--kubeconfig="+p.Kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--root-ca-file=ca.crt", "--service-account-private-key-file=accounts.key",
		"--kube-api-qps=1000", "--kube-api-burst=2000")
	return p, p.await(ctx, "kube-controller-manager", func() error {
		_, err := client.CoreV1().ServiceAccounts(metav1.NamespaceSystem).Get(ctx, "default", metav1.GetOptions{})
		return err
	})
}

// policyFlags returns the kube-apiserver flags that enable MutatingAdmissionPolicy, which package addons uses. The
// parameter server is the path of the kube-apiserver binary. The result is nil except for versions 1.34 and 1.35, where
// the feature is in beta.
func policyFlags(ctx context.Context, server string) []string {
	version, _ := exec.CommandContext(ctx, server, "--version").Output() // Start reports a broken program
	if bytes.Contains(version, []byte(" v1.34.")) || bytes.Contains(version, []byte(" v1.35.")) {
		return []string{"--feature-gates=MutatingAdmissionPolicy=true",
			"--runtime-config=admissionregistration.k8s.io/v1beta1=true"}
	}
	return nil
}

// advertiseAddress returns a value for --advertise-address. The API server requires an address in the IP family of the
// first Service CIDR. Nothing connects to it, so it comes from a range reserved for documentation.
func advertiseAddress(serviceCIDRs string) string {
	if first, _, _ := strings.Cut(serviceCIDRs, ","); strings.Contains(first, ":") {
		return "2001:db8::1"
	}
	return "192.0.2.1"
}

func freePorts(n int) (ports []string, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() //nolint:errcheck // nobody has used it
		ports = append(ports, fmt.Sprint(l.Addr().(*net.TCPAddr).Port))
	}
	return ports, nil
}

// supervise runs a program in the background until Stop, and restarts it whenever it exits.
func (p *Plane) supervise(program string, args ...string) {
	p.running.Go(func() {
		for p.lifetime.Err() == nil {
			c := exec.CommandContext(p.lifetime, program, args...)
			output := &tailWriter{}
			c.Dir = p.dir
			c.Stdout = output
			c.Stderr = output
			err := runChild(c)
			select {
			case p.failed <- fmt.Errorf("%s ended (%v): %s", filepath.Base(program), err, bytes.TrimSpace(output.text)):
			default: // only Start reads the channel
			}
			select {
			case <-p.lifetime.Done():
			case <-time.After(time.Second):
			}
		}
	})
}

// tailWriter keeps the last bytes written to it, to quote a program's output in an error.
type tailWriter struct{ text []byte }

func (l *tailWriter) Write(b []byte) (int, error) {
	const maxBytes = 600
	l.text = append(l.text, b...)
	l.text = l.text[max(len(l.text)-maxBytes, 0):]
	return len(b), nil
}

func (p *Plane) await(ctx context.Context, what string, ready func() error) error {
	limit := time.After(3 * time.Minute)
	for {
		err := ready()
		if err == nil {
			return nil
		}
		select {
		case err := <-p.failed:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-limit:
			return fmt.Errorf("%s is not ready after 3 minutes: %w", what, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// createCRDs creates the CustomResourceDefinitions in deploy.CRDs, such as Egress and the IP pools.
func (p *Plane) createCRDs(ctx context.Context) error {
	client, err := dynamic.NewForConfig(p.Config)
	if err != nil {
		return err
	}
	definitions := client.Resource(schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1",
		Resource: "customresourcedefinitions"})
	for d := yaml.NewYAMLToJSONDecoder(bytes.NewReader(deploy.CRDs)); ; {
		u := &unstructured.Unstructured{}
		err := d.Decode(&u.Object)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("reading the CustomResourceDefinitions: %w", err)
		}
		if _, err := definitions.Create(ctx, u, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("creating %s: %w", u.GetName(), err)
		}
	}
}

// Stop kills the programs, and removes their files.
func (p *Plane) Stop() error {
	p.stop()
	p.running.Wait()
	return os.RemoveAll(p.dir)
}
