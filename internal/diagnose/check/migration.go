package check

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/diagnose/migration"
	"towtank/lib/escape"
)

// antreaSettings returns advice with the Towtank settings that match Antrea's ConfigMap, and with each part of that
// ConfigMap that would be lost. It returns nothing once Towtank is installed, because the ConfigMap outlives Antrea.
func (c *cluster) antreaSettings(ctx context.Context, f *clusterState) []Check {
	if f.noAgent == nil {
		return nil
	}
	namespace := c.antreaNamespace(ctx)
	name := "ConfigMap " + namespace + "/antrea-config"
	configMap, err := c.Kube.CoreV1().ConfigMaps(namespace).Get(ctx, "antrea-config", metav1.GetOptions{})
	isEmpty := err == nil && len(configMap.Data) == 0
	if apierrors.IsNotFound(err) || isEmpty {
		return nil
	}
	if err != nil {
		return []Check{antreaAdvice(escape.Line(fmt.Sprintf("cannot translate %s: %v", name, err)))}
	}
	return translationChecks(name, configMap.Data, f.dnsName())
}

func antreaAdvice(text string) Check { return Check{What: rowAntrea, To: text, OK: true, Advice: true} }

// translationChecks returns the Checks of antreaSettings for the data of the named ConfigMap. clusterDNS is the
// cluster's DNS Service, as namespace/name.
func translationChecks(name string, data map[string]string, clusterDNS string) []Check {
	translation, err := migration.Translate(data)
	if err != nil {
		return []Check{antreaAdvice(escape.Line(fmt.Sprintf("cannot translate %s: %v", name, err)))}
	}
	if translation.Obstacle != "" {
		return []Check{{What: rowAntrea, Why: "in " + name + ", " + translation.Obstacle}}
	}
	translation.UseClusterDNS(clusterDNS)
	settings := strings.Join(translation.Lines(), "\n    ")
	out := []Check{antreaAdvice(name + " translates to these settings:\n    " + settings)}
	for _, loss := range translation.Losses {
		text := fmt.Sprintf("%s: %s would be lost: %s", loss.Key, loss.Value, loss.Why)
		out = append(out, antreaAdvice(escape.Line(text)))
	}
	return out
}

// storedPool has the subnets of an IPPool. If Antrea stored the pool as v1alpha2, each range has the fields of a
// subnet, and the pool has no subnetInfo.
type storedPool struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		IPRanges   []v1beta1.SubnetInfo
		SubnetInfo *v1beta1.SubnetInfo
	}
}

// oldPoolChecks returns a failed Check for each IPPool that has a gateway or a VLAN only in its ranges. Agents read
// only subnetInfo, so they could give the gateway's address to a Pod. Pools that cannot be listed are not checked.
func (c *cluster) oldPoolChecks(ctx context.Context) (out []Check) {
	request := c.Kube.CoreV1().RESTClient().Get().AbsPath("/apis/crd.antrea.io/v1beta1/ippools")
	data, err := request.SetHeader("Accept", "application/json").DoRaw(ctx)
	var list struct{ Items []storedPool }
	if err != nil || json.Unmarshal(data, &list) != nil {
		return nil
	}
	for _, pool := range list.Items {
		isEmpty := func(s v1beta1.SubnetInfo) bool { return s == v1beta1.SubnetInfo{} }
		subnets := slices.Compact(slices.DeleteFunc(pool.Spec.IPRanges, isEmpty))
		if len(subnets) == 0 || pool.Spec.SubnetInfo != nil {
			continue
		}
		name := pool.Metadata.Name
		remedy := "replace it with one pool for each subnet"
		if len(subnets) == 1 {
			subnet, _ := json.Marshal(subnets[0]) // it came from JSON
			// Only a valid gateway passes the schema, so the JSON needs no escaping for the shell.
			remedy = fmt.Sprintf(`run: kubectl patch ippools.crd.antrea.io %s --type=merge `+
				`-p '{"spec":{"subnetInfo":%s}}'`, name, subnet)
		}
		why := "IPPool " + name + " has its gateway in spec.ipRanges, where Towtank ignores it; " + remedy
		out = append(out, Check{What: rowAntrea, To: "IPPool " + name, Why: why})
	}
	return out
}
