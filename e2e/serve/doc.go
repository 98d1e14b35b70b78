// Package serve tests towtank serve with Kubernetes' own API server, kubectl and Helm: make test-serve.
package serve
