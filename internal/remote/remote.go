// Package remote connects to a real Kubernetes cluster. It creates the API clients, finds Towtank's agents, and starts
// test peers (internal/peer) in Pods through exec. Start reading at Connect.
package remote

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/remotecommand"

	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/internal/peer"
	"towtank/lib/execerror"
)

// AgentPods is the label selector for the agents' Pods (deploy/agent.yaml).
const AgentPods = "app.kubernetes.io/name=towtank,app.kubernetes.io/component=agent"

// Cluster holds the API clients for one Kubernetes cluster.
type Cluster struct {
	Config *rest.Config
	Kube   kubernetes.Interface
	CRD    clientset.Interface
	// Dynamic is for objects of any kind, Metadata for their names and versions.
	Dynamic  dynamic.Interface
	Metadata metadata.Interface
}

// Connect creates clients for the cluster of the named context in the file kubeconfig. "" selects the current context,
// or the file that kubectl would use. It sends no request to the API server.
func Connect(kubeconfig, context string) (*Cluster, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	config, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules,
		&clientcmd.ConfigOverrides{CurrentContext: context}).ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		err = errors.New("no kubeconfig is where kubectl looks for one; --kubeconfig names it")
		if files := os.Getenv(clientcmd.RecommendedConfigPathEnvVar); files != "" {
			err = fmt.Errorf("KUBECONFIG names %s: no such file, or it is empty", files)
		}
	}
	if err != nil {
		return nil, err
	}
	config.QPS = 100
	config.Burst = 200
	if err := login(config); err != nil {
		return nil, err
	}
	c := &Cluster{Config: config}
	if c.Kube, err = kubernetes.NewForConfig(config); err != nil {
		return nil, err
	}
	if c.Dynamic, err = dynamic.NewForConfig(config); err != nil {
		return nil, err
	}
	if c.Metadata, err = metadata.NewForConfig(config); err != nil {
		return nil, err
	}
	c.CRD, err = clientset.NewForConfig(config)
	return c, err
}

// Exec starts a command in the first container of a Pod, and returns the command's standard input and output. The input
// stays open until the caller closes it or this process exits. The command is killed if the Pod ends.
//
// If the command wrote to standard error, the last read of the output returns that text as an error, instead of io.EOF.
func (c *Cluster) Exec(namespace, pod string, command ...string) (io.WriteCloser, *bufio.Reader, error) {
	options := &corev1.PodExecOptions{Command: command, Stdin: true, Stdout: true, Stderr: true}
	req := c.Kube.CoreV1().RESTClient().Post().Resource("pods").Namespace(namespace).Name(pod).SubResource("exec").
		VersionedParams(options, scheme.ParameterCodec)
	e, err := remotecommand.NewWebSocketExecutor(c.Config, "GET", req.URL().String())
	if err != nil {
		return nil, nil, err
	}
	in, toCommand := io.Pipe()
	fromCommand, out := io.Pipe()
	stderr := &strings.Builder{}
	go func() {
		quiet := logr.NewContext(context.Background(), logr.Discard()) // client-go would log a broken stream
		err := e.StreamWithContext(quiet, remotecommand.StreamOptions{Stdin: in, Stdout: out, Stderr: stderr})
		err = execerror.Explain(err)
		if text := strings.TrimSpace(stderr.String()); text != "" {
			err = errors.New(text)
		}
		_ = out.CloseWithError(cmp.Or(err, io.EOF))
		_ = toCommand.Close() // closing in instead would make client-go print a read error
	}()
	return toCommand, bufio.NewReader(fromCommand), nil
}

// peerScript is a shell script that prints the MTU of the Pod's eth0, or 0 if the MTU is unknown. It then runs the test
// program towtank-peer.
const peerScript = "cat /sys/class/net/eth0/mtu 2>/dev/null || echo 0; exec towtank-peer"

// Peer starts towtank-peer in a Pod. It returns a client for the peer, and the MTU of the Pod's eth0 (0 if unknown).
func (c *Cluster) Peer(namespace, pod string) (p *peer.Client, mtu int, err error) {
	in, out, err := c.Exec(namespace, pod, "sh", "-c", peerScript)
	if err != nil {
		return nil, 0, err
	}
	first, err := out.ReadString('\n')
	if err != nil {
		return nil, 0, err
	}
	if mtu, err = strconv.Atoi(strings.TrimSpace(first)); err != nil {
		return nil, 0, fmt.Errorf("the MTU of Pod %s/%s: %w", namespace, pod, err)
	}
	return peer.NewClient(in, out), mtu, nil
}

// PodOn returns the manifest of an idle test Pod, in which Cluster.Peer can start the test program towtank-peer. The
// Pod is bound to the named node and tolerates all taints, so it also runs on an unschedulable node. The Pod exits
// after the given lifetime, in case it is never deleted.
func PodOn(node, name, image string, lifetime time.Duration) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.PodSpec{
			NodeName:                      node,
			ServiceAccountName:            Account,
			AutomountServiceAccountToken:  new(false),
			TerminationGracePeriodSeconds: new(int64(1)),
			RestartPolicy:                 corev1.RestartPolicyNever,
			Tolerations:                   []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			Containers: []corev1.Container{{
				Name: "peer", Image: image, ImagePullPolicy: corev1.PullIfNotPresent,
				Command: []string{"sleep", fmt.Sprint(int(lifetime.Seconds()))},
			}},
		},
	}
}

// Account is the name of the ServiceAccount that the test Pods from PodOn use. NewNamespace creates this
// ServiceAccount, because the default ServiceAccount of a new Namespace appears only after a delay.
const Account = "peers"

// NewNamespace creates a Namespace for the test Pods from PodOn, and creates their ServiceAccount (see Account) in it.
// The Namespace allows privileged Pods, so that test Pods can use the host network.
func (c *Cluster) NewNamespace(ctx context.Context, name string, labels map[string]string) error {
	all := map[string]string{"pod-security.kubernetes.io/enforce": "privileged"}
	maps.Copy(all, labels)
	ns := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: all}}
	if _, err := c.Kube.CoreV1().Namespaces().Create(ctx, ns, metav1.CreateOptions{}); err != nil {
		return err
	}
	account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: Account}}
	_, err := c.Kube.CoreV1().ServiceAccounts(name).Create(ctx, account, metav1.CreateOptions{})
	return err
}
