package cli

import (
	"bytes"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-logr/logr"
	"github.com/go-logr/logr/funcr"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/diagnose/bundle"
	"towtank/internal/remote"
)

// stalledWorld is a cluster whose node n2 does not answer until the given time.
type stalledWorld struct {
	*observedWorld
	until time.Time
}

func (w stalledWorld) Pages(ctx context.Context, node string, q flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	if node == "n2" {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Until(w.until)):
		}
	}
	return w.observedWorld.Pages(ctx, node, q, length, each)
}

// A stopped node delays neither the other nodes' connections nor the end of a watch. The times are virtual.
func TestObserveWithAStoppedNode(t *testing.T) {
	w := runObservedShop(t)
	const unread = "node n2 is not read: it has not answered yet\n"
	for _, c := range []struct {
		o     observeOptions
		said  string
		takes time.Duration
	}{
		{observeOptions{last: 50, duration: 5 * time.Second}, unread, 7 * time.Second},
		{observeOptions{last: 50, duration: time.Minute}, unread + "node n2 is read from now on\n", 62 * time.Second},
		{observeOptions{last: 50}, "waiting for node n2\n", 20 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := NewWithT(t)
			var out, said bytes.Buffer
			began := time.Now()
			cluster := stalledWorld{w, began.Add(20 * time.Second)}
			g.Expect((&terminal{out: &out, err: &said}).observe(t.Context(), func() {}, &c.o, cluster)).To(Succeed())
			g.Expect(out.String()).To(ContainSubstring("shop/web -> shop/db:8080"))
			g.Expect(said.String()).To(Equal(c.said))
			g.Expect(time.Since(began)).To(Equal(c.takes))
		})
	}
}

// execSource returns a source for an API server that passes requests to execute a command to the handler.
func execSource(t *testing.T, handler http.HandlerFunc) *bundle.Source {
	file := kubeconfigOf(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/exec") {
			handler(w, r)
		} else {
			fmt.Fprint(w, `{"items": []}`)
		}
	})
	c, err := remote.Connect(file, "real")
	NewWithT(t).Expect(err).NotTo(HaveOccurred())
	s, err := bundle.Open(t.Context(), c)
	NewWithT(t).Expect(err).To(MatchError(remote.ErrNoAgent))
	return s
}

var someAgent = &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "agent"}}

// Ctrl-C ends a command while the API server is still dialling the kubelet of a stopped node.
func TestExecEndsWithItsContext(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	s := execSource(t, func(http.ResponseWriter, *http.Request) {
		interrupt()
		<-t.Context().Done()
	})
	_, err := s.Exec(ctx, someAgent, "towtank-agent")
	NewWithT(t).Expect(err).To(MatchError(context.Canceled))
}

func TestABrokenExecLogsNothing(t *testing.T) {
	s := execSource(t, func(w http.ResponseWriter, r *http.Request) {
		// Accept the WebSocket as in RFC 6455, section 4.2.2, and then close the connection.
		accept := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
			"Sec-WebSocket-Protocol: v5.channel.k8s.io\r\nSec-WebSocket-Accept: %s\r\n\r\n",
			base64.StdEncoding.EncodeToString(accept[:]))
		_ = conn.Close() // the client reports the result
	})
	log := funcr.New(func(_, text string) { t.Errorf("client-go has logged %s", text) }, funcr.Options{})
	_, err := s.Exec(logr.NewContext(t.Context(), log), someAgent, "towtank-agent")
	NewWithT(t).Expect(err).To(MatchError(ContainSubstring("error stream")))
}
