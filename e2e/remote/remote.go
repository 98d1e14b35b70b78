// Package remote leads into a real cluster: by its API server, and by that to peers in its Pods (e2e/peer).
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

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/utils/ptr"

	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/e2e/peer"
)

// AgentPods selects the agents (deploy/agent.yaml).
const AgentPods = "app.kubernetes.io/name=towtank,app.kubernetes.io/component=agent"

// Image is that of the agent of the first releases; the peer is in it.
//
// Deprecated: take the image of one of Agents.
const Image = "towtank:0.1"

// Cluster is the way to a cluster.
type Cluster struct {
	Config *rest.Config
	Kube   kubernetes.Interface
	CRD    clientset.Interface
	// Dynamic is for objects of any kind, Metadata for their names and versions.
	Dynamic  dynamic.Interface
	Metadata metadata.Interface
}

// Connect finds a cluster as kubectl does; kubeconfig names another file. Nothing is asked yet.
func Connect(kubeconfig string) (*Cluster, error) { return ConnectTo(kubeconfig, "") }

// ConnectTo is Connect to the cluster of a context; "" is the current one.
func ConnectTo(kubeconfig, context string) (*Cluster, error) {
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

// Exec starts a command in the first container of a Pod, and returns its standard input and output. It ends with its
// input, with this process, or with the Pod. What it says on its standard error is the error of reading.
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
		err := e.StreamWithContext(context.Background(),
			remotecommand.StreamOptions{Stdin: in, Stdout: out, Stderr: stderr})
		if text := strings.TrimSpace(stderr.String()); text != "" {
			err = errors.New(text)
		}
		_ = out.CloseWithError(cmp.Or(err, io.EOF))
		_ = toCommand.Close() // not the other end: client-go would print that it cannot read it
	}()
	return toCommand, bufio.NewReader(fromCommand), nil
}

// peerScript tells the MTU of a Pod's link, and then is the peer.
const peerScript = "cat /sys/class/net/eth0/mtu 2>/dev/null || echo 0; exec towtank-peer"

// Peer starts the peer in a Pod, and returns the MTU of the Pod's link with it.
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

// PodOn returns a Pod in which the peer can be started, on a node, also if nothing is scheduled there. It ends by itself
// after that time, should nobody remove it.
func PodOn(node, name, image string, lifetime time.Duration) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.PodSpec{
			NodeName:                      node,
			ServiceAccountName:            Account,
			AutomountServiceAccountToken:  ptr.To(false),
			TerminationGracePeriodSeconds: ptr.To[int64](1),
			RestartPolicy:                 corev1.RestartPolicyNever,
			Tolerations:                   []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			Containers: []corev1.Container{{
				Name: "peer", Image: image, ImagePullPolicy: corev1.PullIfNotPresent,
				Command: []string{"sleep", fmt.Sprint(int(lifetime.Seconds()))},
			}},
		},
	}
}

// Account is the ServiceAccount of these Pods: that of the Namespace itself comes a moment later.
const Account = "peers"

// NewNamespace makes a Namespace for such Pods, which may use the network of their nodes.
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
