package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/services/serviceproxy"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/kubeproxy"
	"towtank/datapath/openflow"
)

// With the setting removeKubeProxyRules, the agent removes what a stopped kube-proxy has left on the node. These
// leftovers are not orphans in the Store: they belong to another program, which may come back, and a failure to delete
// them must not make the agent unready.

const (
	// kubeProxyPoll is the interval at which the agent looks for a running kube-proxy.
	kubeProxyPoll = 5 * time.Second
	// pollsPerSearch is the number of polls from one search for leftovers to the next. The agent removes leftovers
	// only if two searches in a row find some, and no poll in between finds kube-proxy. So kube-proxy can restart.
	pollsPerSearch = 6
	// quietPolls is the number of polls that are skipped after a search, if the next search is unlikely to differ.
	quietPolls = 11
)

// apiService is the key of the API server's Service.
const apiService = "default/kubernetes"

// errKubeProxyRuns ends a removal that a starting kube-proxy has interrupted.
var errKubeProxyRuns = errors.New("kube-proxy runs")

// kubeProxyCleaner is the state of the removal of kube-proxy's leftovers.
type kubeProxyCleaner struct {
	loop *Loop
	host kubeproxy.Host

	progress cleanerProgress
	// absentPolls is the number of polls since one found kube-proxy, and hasEverRun is set if any has.
	absentPolls int
	hasEverRun  bool
	// pollsToSkip is how many more polls are skipped; see quietPolls. No poll is skipped while the node has a Pod of
	// kube-proxy.
	pollsToSkip int
	// hasRemoved is set if the agent has removed active rules, and no poll has found kube-proxy since.
	hasRemoved bool
	// removing is set while the present poll changes the node.
	removing bool
	// failures is the number of searches or removals in a row that have failed.
	failures int
}

// cleanerProgress says how far the removal of kube-proxy's leftovers has got. A poll that finds kube-proxy leads from
// any state to proxyRuns, and a search that finds leftovers leads from a clean state to leftoversFound.
//
//	proxyRuns ──▶ proxyAbsent ──▶ leftoversFound ──▶ leftoversKept
//	                   │               │ removal
//	                   └─── flush ─────┴──▶ nodeClean
type cleanerProgress int

const (
	// proxyAbsent means that kube-proxy does not run, and that no search has found leftovers yet. Its flows may remain.
	proxyAbsent cleanerProgress = iota
	// proxyRuns means that the last poll found kube-proxy.
	proxyRuns
	// leftoversFound means that the last search found leftovers, so the next one removes them.
	leftoversFound
	// leftoversKept means that the leftovers must stay, and that an Event says why.
	leftoversKept
	// nodeClean means that the last search found nothing or has removed everything, and that the flows were flushed.
	nodeClean
)

// hasLeftovers reports whether the last search found leftovers that are still there.
func (p cleanerProgress) hasLeftovers() bool { return p == leftoversFound || p == leftoversKept }

// startKubeProxyCleaner starts the polls, if the agent replaces kube-proxy and may remove its rules.
func (l *Loop) startKubeProxyCleaner() {
	cfg := l.env.Cfg
	host := l.seams.KubeProxy
	if cfg.RemoveKubeProxyRules && cfg.ProxyAll && cfg.ServiceProxyName == "" && host != nil {
		l.kubeProxy = kubeProxyCleaner{loop: l, host: host}
		l.kubeProxy.poll()
	}
}

// poll looks for kube-proxy, and searches for its leftovers if a search is due. It ends with a call of endPoll.
func (c *kubeProxyCleaner) poll() {
	if c.pollsToSkip > 0 && c.findPod() == "" && !c.loop.turns.Stopped() {
		c.pollsToSkip--
		c.absentPolls++
		c.endPoll(nil)
		return
	}
	c.checkAbsent(func(err error) {
		if err != nil {
			c.endPoll(err)
			return
		}
		isDue := c.absentPolls%pollsPerSearch == 0
		if c.progress == proxyRuns {
			c.progress = proxyAbsent
		}
		// A removal waits until the agent's own Services work, and then starts at the next poll.
		if isDue && c.progress.hasLeftovers() && !c.loop.Ready() {
			c.endPoll(nil)
			return
		}
		c.absentPolls++
		if isDue {
			c.host.Find(c.handleLeftovers)
		} else {
			c.endPoll(nil)
		}
	})
}

// endPoll records the error that has ended a poll, if any, and schedules the next poll.
func (c *kubeProxyCleaner) endPoll(err error) {
	l := c.loop
	c.removing = false
	switch {
	case errors.Is(err, errKubeProxyRuns):
		if c.progress != proxyRuns {
			l.env.Log.Info("Keeping the rules of kube-proxy", "reason", err)
		}
		*c = kubeProxyCleaner{loop: l, host: c.host, progress: proxyRuns, hasEverRun: true}
	case err != nil:
		l.env.Log.Error(err, "Failed to remove the rules of kube-proxy; will retry")
		c.failures++
		// One failure is normal: the kernel releases an ipset only some time after the last rule that used it.
		if c.failures == 2 {
			c.record(corev1.EventTypeWarning, "KubeProxyRulesRemain",
				"Failed to remove the rules of kube-proxy: "+err.Error())
		}
	}
	l.seams.Clock.AfterFunc(kubeProxyPoll, boundary.Background, c.poll)
}

func (c *kubeProxyCleaner) record(eventType, reason, message string) {
	node := boundary.Ref{Kind: boundary.KindNode, Name: c.loop.env.Cfg.NodeName}
	c.loop.env.Cluster.Record(node, eventType, reason, message)
}

// checkAbsent calls done with nil if the node has neither a Pod of kube-proxy nor a listener on its ports. The Pod
// covers a kube-proxy that is starting, or has other ports. The listener covers one that is not a Pod, as in k3s. Once
// the agent has stopped, done is not called.
func (c *kubeProxyCleaner) checkAbsent(done func(error)) {
	c.host.Listens(func(listens bool, err error) {
		if c.loop.turns.Stopped() {
			return
		}
		if key := c.findPod(); key != "" {
			done(fmt.Errorf("%w in the Pod %s", errKubeProxyRuns, key))
			return
		}
		if listens {
			err = fmt.Errorf("%w, or another program listens on port %d or %d", errKubeProxyRuns,
				kubeproxy.MetricsPort, kubeproxy.HealthPort)
		}
		done(err)
	})
}

// findPod returns the key of a Pod of kube-proxy on the node, or "".
func (c *kubeProxyCleaner) findPod() string {
	pods := c.loop.env.Pods.All()
	for _, key := range slices.Sorted(maps.Keys(pods)) {
		if serviceproxy.IsKubeProxy(pods[key]) {
			return key
		}
	}
	return ""
}

// handleLeftovers receives the result of a search, and starts the removal if the previous search found leftovers too.
func (c *kubeProxyCleaner) handleLeftovers(found *kubeproxy.Leftovers, err error) {
	if err != nil {
		c.endPoll(err)
		return
	}
	if len(found.Parts) == 0 {
		c.handleCleanNode(found)
		return
	}
	switch {
	case c.hasRemoved && found.IsActive:
		c.keep("they came back after their removal, so kube-proxy seems to run; stop it, and restart the agent")
	case !c.progress.hasLeftovers():
		c.progress = leftoversFound
		c.endPoll(nil)
	case c.leavesAPIServiceToKubeProxy():
		c.keep("the setting skipServices leaves the Service " + apiService + " to them")
	default:
		c.removeIfInContact(found)
	}
}

// handleCleanNode ends a search that has found nothing. It flushes kube-proxy's flows once, because they outlive rules
// that somebody else has removed, for example with "kube-proxy --cleanup".
func (c *kubeProxyCleaner) handleCleanNode(nothing *kubeproxy.Leftovers) {
	if c.progress.hasLeftovers() {
		c.progress = proxyAbsent
	}
	finish := func() {
		c.failures = 0
		if c.progress == nodeClean && !c.hasEverRun && !c.hasRemoved {
			c.pollsToSkip = quietPolls
		}
		c.endPoll(nil)
	}
	mayRestart := c.absentPolls <= pollsPerSearch
	if c.progress == nodeClean || mayRestart || !c.loop.Ready() {
		finish()
		return
	}
	c.removing = true
	c.flush(nothing, func(flows int) {
		c.progress = nodeClean
		if flows > 0 {
			c.loop.env.Log.Info("Flushed the flows of kube-proxy", "flushedFlows", flows)
		}
		finish()
	})
}

// keep ends a search whose leftovers must stay, and records the reason once.
func (c *kubeProxyCleaner) keep(reason string) {
	if c.progress != leftoversKept {
		c.progress = leftoversKept
		c.loop.env.Log.Info("Keeping the rules of kube-proxy", "reason", reason)
		c.record(corev1.EventTypeWarning, "KubeProxyRulesRemain", "Keeping the rules of kube-proxy: "+reason+".")
	}
	c.pollsToSkip = quietPolls
	c.endPoll(nil)
}

// leavesAPIServiceToKubeProxy reports whether only kube-proxy's rules lead to the ClusterIP of the API server. Without
// them, the agent and a returning kube-proxy might never reach the API server again.
func (c *kubeProxyCleaner) leavesAPIServiceToKubeProxy() bool {
	env := c.loop.env
	svc := env.Services.Peek(apiService)
	return svc != nil && serviceproxy.Decide(&env.Cfg.Settings, svc).Proxy == serviceproxy.KubeProxy
}

// removeIfInContact starts the removal if the API server answers. Otherwise the agent may have missed a new Pod of
// kube-proxy, so the wait starts again.
func (c *kubeProxyCleaner) removeIfInContact(found *kubeproxy.Leftovers) {
	l := c.loop
	c.removing = true
	l.seams.Cluster.Get(boundary.KindNode, "", l.env.Cfg.NodeName, func(_ runtime.Object, err error) {
		if err != nil {
			l.env.Log.Info("Keeping the rules of kube-proxy until the API server answers", "reason", err)
			c.progress = proxyAbsent
			c.endPoll(nil)
			return
		}
		c.remove(found)
	})
}

// remove runs the three phases of a removal; see package kubeproxy.
func (c *kubeProxyCleaner) remove(found *kubeproxy.Leftovers) {
	c.runSteps(found.Disable, func() {
		c.flush(found, func(flows int) {
			c.runSteps(found.Delete, func() {
				parts := strings.Join(found.Parts, ", ")
				c.loop.env.Log.Info("Removed the rules of kube-proxy", "removed", parts, "flushedFlows", flows)
				c.record(corev1.EventTypeNormal, "KubeProxyRulesRemoved",
					fmt.Sprintf("Removed what kube-proxy had left: %s. Flushed %d UDP and SCTP flows.", parts, flows))
				c.hasRemoved = c.hasRemoved || found.IsActive
				c.progress = nodeClean
				c.failures = 0
				c.endPoll(nil)
			})
		})
	})
}

// runSteps runs the steps in order, and then calls next. It ends the poll instead if a step fails or kube-proxy starts.
func (c *kubeProxyCleaner) runSteps(steps []kubeproxy.Step, next func()) {
	if len(steps) == 0 {
		next()
		return
	}
	c.checkAbsent(func(err error) {
		if err != nil {
			c.endPoll(err)
			return
		}
		c.host.Run(steps[0], func(err error) {
			if err != nil {
				c.endPoll(fmt.Errorf("%s: %w", steps[0], err))
				return
			}
			c.runSteps(steps[1:], next)
		})
	})
}

// flush deletes the conntrack entries of the flows that kube-proxy has translated, and calls next with their number. It
// ends the poll instead if that fails.
func (c *kubeProxyCleaner) flush(found *kubeproxy.Leftovers, next func(flows int)) {
	l := c.loop
	var tuples []datapath.Tuple
	isListed := map[datapath.Tuple]bool{}
	flows := 0
	collect := func(batch ctscan.Batch) {
		for _, e := range batch.Entries {
			if !c.mustFlush(e, found) {
				continue
			}
			flows++
			if t := (datapath.Tuple{Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc}); !isListed[t] {
				isListed[t] = true
				tuples = append(tuples, t)
			}
		}
	}
	request := ctscan.Request{Zones: []uint16{ctscan.HostZone}, Scope: ctscan.Everything()}
	l.seams.ScanConntrack(request, collect, func(err error) {
		if err != nil {
			c.endPoll(err)
			return
		}
		if flows == 0 {
			next(0)
			return
		}
		l.seams.Host.FlushConntrack(tuples, func(err error) {
			if err != nil {
				c.endPoll(err)
				return
			}
			next(flows)
		})
	})
}

// mustFlush reports whether e is the entry of a UDP or SCTP flow that kube-proxy has translated. The entry of a TCP
// connection stays, because it keeps the connection working without any rule.
func (c *kubeProxyCleaner) mustFlush(e datapath.ConntrackEntry, found *kubeproxy.Leftovers) bool {
	isTranslatedByOthers := e.OrigDst != e.ReplySrc && !pipeline.IsVirtual(e.ReplySrc.Addr())
	if !isTranslatedByOthers || (e.Proto != openflow.ProtoUDP && e.Proto != openflow.ProtoSCTP) {
		return false
	}
	// kube-proxy may have deleted the rules of a flow without flushing it, so the agent's own frontends count too.
	env := c.loop.env
	dst := e.OrigDst.Addr()
	// On a node without leftovers, a ClusterIP that the agent does not serve belongs to another proxy.
	isClusterIP := len(found.Parts) > 0 &&
		slices.ContainsFunc(env.Cfg.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(dst) })
	isServed := env.Store.Wanted(datapath.DestinationKey(pipeline.ServiceZone(dst.Is6()), e)) != nil
	return found.HasFrontend(e) || isClusterIP || isServed
}
