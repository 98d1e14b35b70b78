package apiserver_test

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/e2e/apiserver"
)

func TestClientNoticesALongPartition(t *testing.T) {
	g := NewWithT(t)
	s := serve(t, apiserver.Config{PartitionTimeout: time.Millisecond})
	ctx := requestContext(t)
	clients, _ := s.clients(t, "n1")
	services := clients.CoreV1().Services("")
	w, err := services.Watch(ctx, metav1.ListOptions{})
	g.Expect(err).NotTo(HaveOccurred())

	s.SetReachable("n1", false)
	g.Eventually(ctx, w.ResultChan()).Should(BeClosed())
	_, err = services.List(ctx, metav1.ListOptions{})
	g.Expect(err).To(HaveOccurred())

	s.SetReachable("n1", true)
	_, err = services.List(ctx, metav1.ListOptions{})
	g.Expect(err).NotTo(HaveOccurred())
}
