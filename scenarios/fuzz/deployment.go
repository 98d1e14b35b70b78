package fuzz

import "fmt"

// restartSlowDeployment rolls a Deployment whose Pods may start and stop slowly, alongside a Job with the same label
// that succeeds or fails. A client probes their Service several times during the rollout.
func (g *generator) restartSlowDeployment() {
	client := g.tempPod(episodeNS, g.anyNode(), "")
	g.tempObject("Service", episodeNS+"/lives", "", "spec: {selector: {app: lives}, ports: [{port: 80}]}")
	container := joinNonEmpty(", ", "name: main, image: main",
		pick(g, "", "readinessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 1, periodSeconds: 1}"),
		pick(g, "", "lifecycle: {preStop: {sleep: {seconds: 3}}}"))
	g.tempObject("Deployment", episodeNS+"/lives", "", fmt.Sprintf(`spec:
  replicas: 2
  minReadySeconds: %d
  selector: {matchLabels: {app: lives}}
  template:
    metadata: {labels: {app: lives}, annotations: {towtank/start-after: %s}}
    spec: {terminationGracePeriodSeconds: %d, containers: [{%s}]}`,
		pick(g, 0, 2), pick(g, "0s", "2s"), pick(g, 0, 2, 30), container))
	g.tempObject("Job", episodeNS+"/once", "", fmt.Sprintf(`spec:
  backoffLimit: 1
  template:
    metadata: {labels: {app: lives}, annotations: {towtank/exit-code: "%d"}}
    spec: {restartPolicy: %s, containers: [{name: main, image: main}]}`, pick(g, 0, 1), pick(g, "Never", "OnFailure")))
	g.add("settle")
	g.add(`patch deployment %s/lives {"spec":{"template":{"metadata":{"labels":{"v":"2"}}}}}`, episodeNS)
	for range g.between(2, 4) {
		g.add("advance %ds", g.between(1, 4))
		g.add("probe %s -> svc/%s/lives", client, episodeNS)
	}
	g.add("settle")
	g.add("probe %s -> svc/%s/lives", client, episodeNS)
}
