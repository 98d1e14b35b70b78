package join

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/util/cert"
)

// serveKubelet starts the HTTPS server that acts as the kubelet of all simulated nodes, until ctx is done. It serves
// the API server's exec, attach and log requests.
func (n *Nodes) serveKubelet(ctx context.Context) error {
	certificate, key, err := cert.GenerateSelfSignedCertKey("localhost", nil, nil)
	if err != nil {
		return err
	}
	serverCert, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/exec/{namespace}/{pod}/{container}", n.serveExecOrAttach)
	mux.HandleFunc("/attach/{namespace}/{pod}/{container}", n.serveExecOrAttach)
	mux.HandleFunc("/containerLogs/{namespace}/{pod}/{container}", n.serveLogs)
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "this is not simulated: simulated nodes run no containers", http.StatusBadRequest)
	})
	server := &http.Server{ReadHeaderTimeout: requestTimeout, ErrorLog: log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := n.authorizeRequest(r); err != nil {
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			mux.ServeHTTP(w, r)
		})}
	secure := tls.NewListener(n.kubeletListener, &tls.Config{
		Certificates: []tls.Certificate{serverCert},
		MinVersion:   tls.VersionTLS12,
		ClientAuth:   tls.RequestClientCert,
	})
	context.AfterFunc(ctx, func() { _ = server.Close() })
	n.running.Go(func() { _ = server.Serve(secure) }) // ends with Close
	return nil
}

// authorizeRequest checks a request as a real kubelet would. The client needs a certificate from the cluster's CA, and
// permission to use nodes/proxy.
func (n *Nodes) authorizeRequest(r *http.Request) error {
	chain := r.TLS.PeerCertificates
	if len(chain) == 0 {
		return errors.New("a simulated kubelet wants a client certificate: give the API server one by " +
			"--kubelet-client-certificate and --kubelet-client-key")
	}
	published, err := n.typedClient.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(r.Context(),
		"extension-apiserver-authentication", metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("the cluster's certificate authority: %w", err)
	}
	verify := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(),
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	verify.Roots.AppendCertsFromPEM([]byte(published.Data["client-ca-file"]))
	for _, c := range chain[1:] {
		verify.Intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(verify); err != nil {
		return err
	}
	subject := chain[0].Subject
	review, err := n.dynamicClient.Resource(accessReviews).Create(r.Context(),
		&unstructured.Unstructured{Object: map[string]any{
			"apiVersion": accessReviews.GroupVersion().String(), "kind": "SubjectAccessReview",
			"spec": map[string]any{"user": subject.CommonName, "groups": subject.Organization,
				"resourceAttributes": map[string]any{"verb": "create", "resource": "nodes", "subresource": "proxy"}},
		}}, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if allowed, _, _ := unstructured.NestedBool(review.Object, "status", "allowed"); !allowed {
		return fmt.Errorf("%s may not use nodes/proxy", subject.CommonName)
	}
	return nil
}

var accessReviews = schema.GroupVersionResource{Group: "authorization.k8s.io", Version: "v1",
	Resource: "subjectaccessreviews"}
