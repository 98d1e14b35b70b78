//go:build linux

package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"towtank/agent/config/settings"
)

func TestServiceCIDRs(t *testing.T) {
	resource := networkingv1.Resource("servicecidrs")
	for name, c := range map[string]struct {
		set    string
		answer error
		want   string
	}{
		"of the cluster":      {want: "[10.96.0.0/12 fd00:96::/112 10.200.0.0/24] <nil>"},
		"the setting":         {set: "[10.1.0.0/16]", want: "[10.1.0.0/16] <nil>"},
		"no setting":          {set: "null", want: "[] <nil>"},
		"an old Kubernetes":   {answer: apierrors.NewNotFound(resource, ""), want: "[] <nil>"},
		"an old role":         {answer: apierrors.NewForbidden(resource, "", errors.New("no")), want: "[] <nil>"},
		"a server that fails": {answer: errors.New("down"), want: "[] listing ServiceCIDRs: down"},
	} {
		api := fake.NewClientset()
		api.PrependReactor("list", resource.Resource, func(clienttesting.Action) (bool, runtime.Object, error) {
			return true, &networkingv1.ServiceCIDRList{Items: []networkingv1.ServiceCIDR{
				{Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{"10.96.0.0/12", "fd00:96::/112"}}},
				{Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{"10.200.0.0/24", "fd00:96::/112"}}},
				{Spec: networkingv1.ServiceCIDRSpec{CIDRs: []string{"192.0.2.0/24"}}},
			}}, c.answer
		})
		file, err := settings.Parse([]byte("serviceCIDRs: " + cmp.Or(c.set, "[]")))
		if err != nil {
			t.Fatal(err)
		}
		o := Options{Settings: file, Kube: api}
		found, err := serviceCIDRs(t.Context(), o, []netip.Addr{netip.MustParseAddr("192.0.2.11")})
		if got := fmt.Sprint(found, " ", err); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
