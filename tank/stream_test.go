package tank_test

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

const oneReplica = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      nodeSelector: {kubernetes.io/hostname: n2}
      containers: [{name: shop, image: shop, ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 8080}]}
`

func TestStreamSeesAChangeThatSettlesAtOnce(t *testing.T) {
	k := withClient(t).Apply(oneReplica)
	stream := k.Connection("default/client", "svc/default/shop").Stream()
	k.Advance(time.Second).PowerOff("n2")
	NewWithT(t).Expect(stream).NotTo(tank.LoseNothing())
}

func TestStuckRolloutDoesNotLoseNothing(t *testing.T) {
	k := withClient(t).Apply(oneReplica)
	stream := k.Connection("default/client", "svc/default/shop").Stream()
	k.Cordon("n2").Restart("deployment", "default/shop").Advance(time.Second)
	expectError(t, tank.LoseNothing(), stream, "the rollout is stuck")
}
