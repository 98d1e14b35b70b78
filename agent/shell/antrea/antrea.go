// Package antrea finds the policies and encryption settings that Antrea enforces in a cluster and Towtank would not.
// [Protections] lists them, so that a migration does not turn them off unnoticed.
package antrea

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/kubernetes"
)

// policyKind identifies the API resource of one kind of network policy, such as AdminNetworkPolicy. Its field versions
// lists the API versions to try first, before any others that API discovery reports.
type policyKind struct {
	title, group, resource string
	versions               []string
}

const upstream = "policy.networking.k8s.io"

var (
	neverEnforced = []policyKind{
		{"Antrea ClusterNetworkPolicy", "crd.antrea.io", "clusternetworkpolicies", []string{"v1beta1", "v1alpha1"}},
		{"Antrea NetworkPolicy", "crd.antrea.io", "networkpolicies", []string{"v1beta1", "v1alpha1"}},
		{"AdminNetworkPolicy", upstream, "adminnetworkpolicies", []string{"v1alpha1"}},
		{"BaselineAdminNetworkPolicy", upstream, "baselineadminnetworkpolicies", []string{"v1alpha1"}},
	}
	clusterPolicies = policyKind{"ClusterNetworkPolicy", upstream, "clusternetworkpolicies", nil}
)

// Options holds the parameters of the function Protections, which lists the policies and the encryption that a cluster
// would lose by replacing Antrea.
type Options struct {
	// Namespace is where Antrea is installed.
	Namespace string
	// PoliciesOff also lists Kubernetes' ClusterNetworkPolicies. Set it if the agents do not enforce policies.
	PoliciesOff bool
	// Limit is the maximum number of objects to list of each kind, or 0 for all.
	Limit int
}

// Protections describes the policies and encryption settings that Antrea enforces in the cluster, and that would stop
// working under Towtank. It lists at most o.Limit policies of each kind, if that limit is set. If Protections also
// returns an error, the list may be incomplete.
func Protections(ctx context.Context, kube kubernetes.Interface, o Options) ([]string, error) {
	kinds := neverEnforced
	if o.PoliciesOff {
		kinds = append(slices.Clone(kinds), clusterPolicies)
	}
	var found []string
	var errs []error
	for _, kind := range kinds {
		names, err := kind.list(ctx, kube, o.Limit)
		if err != nil {
			errs = append(errs, fmt.Errorf("listing %s.%s: %w", kind.resource, kind.group, err))
		}
		found = append(found, names...)
	}
	settings, err := encryption(ctx, kube, o.Namespace)
	if err != nil {
		errs = append(errs, fmt.Errorf("reading ConfigMap %s/%s: %w", o.Namespace, configMap, err))
	}
	return append(found, settings...), errors.Join(errs...)
}

// list returns the kind and name of each policy of this kind in the cluster, up to the given limit (0 means all). It
// uses the first API version that the cluster serves, and returns nothing if no version is served.
func (k policyKind) list(ctx context.Context, kube kubernetes.Interface, limit int) (names []string, err error) {
	var group metav1.APIGroup
	if err := get(ctx, kube, "/apis/"+k.group, 0, &group); err != nil && !apierrors.IsNotFound(err) {
		return nil, err
	}
	versions := slices.Clone(k.versions)
	for _, v := range group.Versions {
		if !slices.Contains(versions, v.Version) {
			versions = append(versions, v.Version)
		}
	}
	for _, version := range versions {
		var list metav1.PartialObjectMetadataList
		err := get(ctx, kube, "/apis/"+k.group+"/"+version+"/"+k.resource, limit, &list)
		if apierrors.IsNotFound(err) {
			continue
		}
		for _, o := range list.Items {
			names = append(names, k.title+" "+cache.NewObjectName(o.Namespace, o.Name).String())
		}
		return names, err
	}
	return nil, nil
}

func get(ctx context.Context, kube kubernetes.Interface, path string, limit int, into any) error {
	request := kube.CoreV1().RESTClient().Get().AbsPath(path).SetHeader("Accept", "application/json")
	if limit > 0 {
		request = request.Param("limit", fmt.Sprint(limit))
	}
	result := request.Do(ctx)
	if err := result.Error(); err != nil {
		return err
	}
	data, _ := result.Raw() // its error is the one above
	return json.Unmarshal(data, into)
}

const configMap = "antrea-config"

// encryption returns a description of each setting in Antrea's ConfigMap that turns encryption on.
func encryption(ctx context.Context, kube kubernetes.Interface, namespace string) (on []string, err error) {
	m, err := kube.CoreV1().ConfigMaps(namespace).Get(ctx, configMap, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	type traffic struct {
		Mode string `json:"trafficEncryptionMode"`
	}
	var settings struct {
		traffic
		Multicluster traffic `json:"multicluster"`
		IPSec        bool    `json:"enableIPSecTunnel"` // used by early versions of Antrea
	}
	if err := yaml.Unmarshal([]byte(m.Data["antrea-agent.conf"]), &settings); err != nil {
		return nil, fmt.Errorf("antrea-agent.conf: %w", err)
	}
	note := func(setting, value string) {
		if value != "" && !strings.EqualFold(value, "none") {
			on = append(on, fmt.Sprintf("encryption (%s: %s in ConfigMap %s/%s)", setting, value, namespace, configMap))
		}
	}
	note("trafficEncryptionMode", settings.Mode)
	note("multicluster.trafficEncryptionMode", settings.Multicluster.Mode)
	if settings.IPSec {
		note("enableIPSecTunnel", "true")
	}
	return on, nil
}
