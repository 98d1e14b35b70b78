package tank_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

const workload = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {containers: [{name: main, image: main, ports: [{containerPort: %d}]}]}
---`

var manifests = fmt.Sprintf(workload, "web", 8080) + fmt.Sprintf(workload, "db", 5432) + `
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
`

func TestReadmeShowsTestDatabase(t *testing.T) {
	g := NewWithT(t)
	function := func(file string) string {
		data, err := os.ReadFile(file)
		g.Expect(err).NotTo(HaveOccurred())
		_, rest, found := strings.Cut(string(data), "\nfunc TestDatabase(")
		g.Expect(found).To(BeTrue(), "%s has no TestDatabase", file)
		body, _, _ := strings.Cut(rest, "\n}\n")
		return body
	}
	g.Expect(function("../README.md")).To(Equal(function("readme_test.go")))
}

func TestDatabase(t *testing.T) {
	g, k := NewWithT(t), tank.Start(t, tank.AutoSettle())
	k.Apply(manifests).CreatePod("default/stranger", "n1")
	db := k.Connection("default/web-0", "svc/default/db")
	g.Expect(db).To(tank.BeAnsweredBy("default/db-0"))
	g.Expect(k.Connection("default/stranger", "svc/default/db")).To(tank.BeDenied())

	k.RestartOVS("n1")
	g.Expect(db).To(tank.BeAnswered())
}
