// Package fake has fake clients for Towtank's custom resources, built on client-go's testing.Fake.
package fake

import (
	"k8s.io/client-go/gentype"
	"k8s.io/client-go/testing"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
)

// Clientset implements clientset.Interface by passing each call to the reactors of its Fake. It installs no reactors
// itself, so the caller must add them, usually for an object tracker.
type Clientset struct {
	*testing.Fake
}

var _ clientset.Interface = &Clientset{}

func (c *Clientset) Egresses() clientset.EgressInterface {
	return gentype.NewFakeClientWithList(c.Fake, "", v1beta1.EgressResource, v1beta1.EgressKind,
		func() *v1beta1.Egress { return &v1beta1.Egress{} },
		func() *v1beta1.EgressList { return &v1beta1.EgressList{} },
		func(dst, src *v1beta1.EgressList) { dst.ListMeta = src.ListMeta },
		func(l *v1beta1.EgressList) []*v1beta1.Egress { return gentype.ToPointerSlice(l.Items) },
		func(l *v1beta1.EgressList, items []*v1beta1.Egress) { l.Items = gentype.FromPointerSlice(items) })
}

func (c *Clientset) ExternalIPPools() clientset.ExternalIPPoolInterface {
	return gentype.NewFakeClientWithList(c.Fake, "", v1beta1.ExternalIPPoolResource, v1beta1.ExternalIPPoolKind,
		func() *v1beta1.ExternalIPPool { return &v1beta1.ExternalIPPool{} },
		func() *v1beta1.ExternalIPPoolList { return &v1beta1.ExternalIPPoolList{} },
		func(dst, src *v1beta1.ExternalIPPoolList) { dst.ListMeta = src.ListMeta },
		func(l *v1beta1.ExternalIPPoolList) []*v1beta1.ExternalIPPool { return gentype.ToPointerSlice(l.Items) },
		func(l *v1beta1.ExternalIPPoolList, items []*v1beta1.ExternalIPPool) {
			l.Items = gentype.FromPointerSlice(items)
		})
}

func (c *Clientset) EgressGroups() clientset.EgressGroupInterface {
	return gentype.NewFakeClientWithList(c.Fake, "", v1beta1.EgressGroupResource, v1beta1.EgressGroupKind,
		func() *v1beta1.EgressGroup { return &v1beta1.EgressGroup{} },
		func() *v1beta1.EgressGroupList { return &v1beta1.EgressGroupList{} },
		func(dst, src *v1beta1.EgressGroupList) { dst.ListMeta = src.ListMeta },
		func(l *v1beta1.EgressGroupList) []*v1beta1.EgressGroup { return gentype.ToPointerSlice(l.Items) },
		func(l *v1beta1.EgressGroupList, items []*v1beta1.EgressGroup) {
			l.Items = gentype.FromPointerSlice(items)
		})
}

func (c *Clientset) IPPools() clientset.IPPoolInterface {
	return gentype.NewFakeClientWithList(c.Fake, "", v1beta1.IPPoolResource, v1beta1.IPPoolKind,
		func() *v1beta1.IPPool { return &v1beta1.IPPool{} },
		func() *v1beta1.IPPoolList { return &v1beta1.IPPoolList{} },
		func(dst, src *v1beta1.IPPoolList) { dst.ListMeta = src.ListMeta },
		func(l *v1beta1.IPPoolList) []*v1beta1.IPPool { return gentype.ToPointerSlice(l.Items) },
		func(l *v1beta1.IPPoolList, items []*v1beta1.IPPool) {
			l.Items = gentype.FromPointerSlice(items)
		})
}
