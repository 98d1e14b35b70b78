// Package serve tests towtank serve with a real kube-apiserver, kubectl and Helm. Run it with make test-serve. The
// shared helpers are in serve_test.go.
package serve
