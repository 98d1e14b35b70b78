// Package v1beta1 has the Go types of Towtank's custom resources in the API group crd.antrea.io: [Egress],
// [ExternalIPPool], [IPPool] and [EgressGroup]. The group, version, kinds and JSON field names follow Antrea's, so that
// manifests written for Antrea work unchanged. The Go types are Towtank's own.
//
// All kinds are cluster-scoped.
//
// +kubebuilder:object:generate=true
package v1beta1

//go:generate go run sigs.k8s.io/controller-tools/cmd/controller-gen@v0.23.0 object paths=.
