// Package clientset has typed clients for the custom resources of package v1beta1.
package clientset

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/gentype"
	"k8s.io/client-go/rest"

	"towtank/agent/apis/crd/v1beta1"
)

// Interface gives access to the custom resources.
type Interface interface {
	Egresses() EgressInterface
	ExternalIPPools() ExternalIPPoolInterface
	EgressGroups() EgressGroupInterface
	IPPools() IPPoolInterface
}

// EgressInterface reads and writes Egresses.
type EgressInterface interface {
	Create(ctx context.Context, egress *v1beta1.Egress, opts metav1.CreateOptions) (*v1beta1.Egress, error)
	Update(ctx context.Context, egress *v1beta1.Egress, opts metav1.UpdateOptions) (*v1beta1.Egress, error)
	UpdateStatus(ctx context.Context, egress *v1beta1.Egress, opts metav1.UpdateOptions) (*v1beta1.Egress, error)
	Delete(ctx context.Context, name string, opts metav1.DeleteOptions) error
	Get(ctx context.Context, name string, opts metav1.GetOptions) (*v1beta1.Egress, error)
	List(ctx context.Context, opts metav1.ListOptions) (*v1beta1.EgressList, error)
	Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error)
	Patch(ctx context.Context, name string, pt types.PatchType, data []byte, opts metav1.PatchOptions,
		subresources ...string) (*v1beta1.Egress, error)
}

// ExternalIPPoolInterface reads and writes ExternalIPPools.
type ExternalIPPoolInterface interface {
	Create(ctx context.Context, pool *v1beta1.ExternalIPPool,
		opts metav1.CreateOptions) (*v1beta1.ExternalIPPool, error)
	Update(ctx context.Context, pool *v1beta1.ExternalIPPool,
		opts metav1.UpdateOptions) (*v1beta1.ExternalIPPool, error)
	UpdateStatus(ctx context.Context, pool *v1beta1.ExternalIPPool,
		opts metav1.UpdateOptions) (*v1beta1.ExternalIPPool, error)
	Delete(ctx context.Context, name string, opts metav1.DeleteOptions) error
	Get(ctx context.Context, name string, opts metav1.GetOptions) (*v1beta1.ExternalIPPool, error)
	List(ctx context.Context, opts metav1.ListOptions) (*v1beta1.ExternalIPPoolList, error)
	Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error)
	Patch(ctx context.Context, name string, pt types.PatchType, data []byte, opts metav1.PatchOptions,
		subresources ...string) (*v1beta1.ExternalIPPool, error)
}

// IPPoolInterface reads and writes IPPools.
type IPPoolInterface interface {
	Create(ctx context.Context, pool *v1beta1.IPPool, opts metav1.CreateOptions) (*v1beta1.IPPool, error)
	Update(ctx context.Context, pool *v1beta1.IPPool, opts metav1.UpdateOptions) (*v1beta1.IPPool, error)
	UpdateStatus(ctx context.Context, pool *v1beta1.IPPool, opts metav1.UpdateOptions) (*v1beta1.IPPool, error)
	Delete(ctx context.Context, name string, opts metav1.DeleteOptions) error
	Get(ctx context.Context, name string, opts metav1.GetOptions) (*v1beta1.IPPool, error)
	List(ctx context.Context, opts metav1.ListOptions) (*v1beta1.IPPoolList, error)
	Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error)
	Patch(ctx context.Context, name string, pt types.PatchType, data []byte, opts metav1.PatchOptions,
		subresources ...string) (*v1beta1.IPPool, error)
}

// EgressGroupInterface reads and writes EgressGroups.
type EgressGroupInterface interface {
	Create(ctx context.Context, group *v1beta1.EgressGroup, opts metav1.CreateOptions) (*v1beta1.EgressGroup, error)
	Update(ctx context.Context, group *v1beta1.EgressGroup, opts metav1.UpdateOptions) (*v1beta1.EgressGroup, error)
	Delete(ctx context.Context, name string, opts metav1.DeleteOptions) error
	Get(ctx context.Context, name string, opts metav1.GetOptions) (*v1beta1.EgressGroup, error)
	List(ctx context.Context, opts metav1.ListOptions) (*v1beta1.EgressGroupList, error)
	Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error)
}

// Clientset implements Interface with a REST client for an API server.
type Clientset struct {
	client rest.Interface
	codec  runtime.ParameterCodec
}

// NewForConfig returns a Clientset for the API server that config describes. It does not modify config.
func NewForConfig(config *rest.Config) (*Clientset, error) {
	scheme := runtime.NewScheme()
	if err := v1beta1.AddToScheme(scheme); err != nil {
		return nil, fmt.Errorf("add %s to a scheme: %w", v1beta1.SchemeGroupVersion, err)
	}
	gv := v1beta1.SchemeGroupVersion
	c := rest.CopyConfig(config)
	c.GroupVersion = &gv
	c.APIPath = "/apis"
	c.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	// Custom resources are served as JSON only.
	c.ContentType = runtime.ContentTypeJSON
	c.AcceptContentTypes = runtime.ContentTypeJSON
	if c.UserAgent == "" {
		c.UserAgent = rest.DefaultKubernetesUserAgent()
	}
	client, err := rest.RESTClientFor(c)
	if err != nil {
		return nil, fmt.Errorf("client for %s: %w", gv, err)
	}
	return &Clientset{client: client, codec: runtime.NewParameterCodec(scheme)}, nil
}

func (c *Clientset) Egresses() EgressInterface {
	return gentype.NewClientWithList("egresses", c.client, c.codec, "",
		func() *v1beta1.Egress { return &v1beta1.Egress{} },
		func() *v1beta1.EgressList { return &v1beta1.EgressList{} })
}

func (c *Clientset) ExternalIPPools() ExternalIPPoolInterface {
	return gentype.NewClientWithList("externalippools", c.client, c.codec, "",
		func() *v1beta1.ExternalIPPool { return &v1beta1.ExternalIPPool{} },
		func() *v1beta1.ExternalIPPoolList { return &v1beta1.ExternalIPPoolList{} })
}

func (c *Clientset) EgressGroups() EgressGroupInterface {
	return gentype.NewClientWithList("egressgroups", c.client, c.codec, "",
		func() *v1beta1.EgressGroup { return &v1beta1.EgressGroup{} },
		func() *v1beta1.EgressGroupList { return &v1beta1.EgressGroupList{} })
}

func (c *Clientset) IPPools() IPPoolInterface {
	return gentype.NewClientWithList("ippools", c.client, c.codec, "",
		func() *v1beta1.IPPool { return &v1beta1.IPPool{} },
		func() *v1beta1.IPPoolList { return &v1beta1.IPPoolList{} })
}
