package remote_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/remote"
)

// connectAs connects to a server that accepts one token, with the given user entry of a kubeconfig.
func connectAs(t *testing.T, token, user string) *remote.Cluster {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+token {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprint(w, `{"apiVersion": "v1", "kind": "NodeList"}`)
	}))
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: c, users: [{name: u, user: %s}],
 clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}],
 contexts: [{name: c, context: {cluster: c, user: u}}]}`, user, server.URL)
	g := NewWithT(t)
	g.Expect(os.WriteFile(file, []byte("---\n"+text), 0o600)).To(Succeed())
	c, err := remote.Connect(file, "")
	g.Expect(err).NotTo(HaveOccurred())
	return c
}

func TestOIDC(t *testing.T) {
	token := "e30." + base64.RawURLEncoding.EncodeToString([]byte(`{"exp": 99999999999}`)) + ".e30"
	c := connectAs(t, token, fmt.Sprintf(`{auth-provider: {name: oidc, config: {client-id: a, id-token: %s,
 idp-issuer-url: "https://127.0.0.1:1"}}}`, token))
	_, err := c.Kube.CoreV1().Nodes().List(t.Context(), metav1.ListOptions{})
	NewWithT(t).Expect(err).NotTo(HaveOccurred())
}

// The plugin runs in Connect, which has no time-out, and not again in a request, which has one.
func TestLoginPluginRunsBeforeTheFirstRequest(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	const version = "client.authentication.k8s.io/v1"
	plugin := filepath.Join(dir, "login")
	runs := filepath.Join(dir, "runs")
	script := fmt.Sprintf(`#!/bin/sh
echo run >>%s
echo '{"apiVersion": "%s", "kind": "ExecCredential", "status": {"token": "secret"}}'
`, runs, version)
	g.Expect(os.WriteFile(plugin, []byte(script), 0o700)).To(Succeed())
	c := connectAs(t, "secret",
		fmt.Sprintf(`{exec: {apiVersion: %s, command: %s, interactiveMode: Never}}`, version, plugin))
	g.Expect(os.ReadFile(runs)).To(BeEquivalentTo("run\n"))
	_, err := c.Kube.CoreV1().Nodes().List(t.Context(), metav1.ListOptions{})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(os.ReadFile(runs)).To(BeEquivalentTo("run\n"))
}
