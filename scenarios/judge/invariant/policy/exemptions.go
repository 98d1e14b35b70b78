package policy

import (
	"towtank/scenarios/judge/invariant"
)

// verdict describes a case in which a node has allowed or denied a connection contrary to its network policies. The
// exemptions of this package read its fields to decide whether the mistake has an acceptable cause.
type verdict struct {
	support support
	doubt   Doubt
	// chained is set if the denial was correct for the source address that the node saw, but a chain of Services may
	// have replaced the client's address.
	chained bool
	// unmarked is set if the node has dropped its own connection to a local Pod, and has not settled since a command
	// that may have removed the mark on such connections.
	unmarked bool
}

var (
	formerPod = invariant.NewExemption(invariant.Exemption{
		Name: "address-of-a-former-pod", Kind: invariant.Fault,
		Scenario: "policies/pool-address-moves", Mutant: 2004,
		NotGenerated: "Seeds rarely move an address of an IPPool while an agent is down.",
		Accepts:      "The node's agent is down, and its flows treat an address as that of the Pod that had it before.",
	})
	// TypedCommand accepts a failure after the scenario has run a command in one of the Pods or on a node. Package
	// connection also uses it.
	TypedCommand = invariant.NewExemption(invariant.Exemption{
		Name: "typed-command", Kind: invariant.Fault,
		Scenario: "judge/testdata/typed-command", Mutant: 2601,
		NotGenerated: "Seeds type no command that breaks a Pod.",
		Accepts: "A [typed](#typed-commands) rule, route, flow or link has ended the packet. For invariants 8 and " +
			"9, it is enough that a node on the path has not forwarded since a command.",
	})
	overBudget = invariant.NewExemption(invariant.Exemption{
		Name: "policy-budget", Kind: invariant.Limit, Doc: "reference/policies.md#the-budget-of-a-namespace",
		Scenario: "policies/budget", Mutant: 2022,
		Accepts: "The Pod is isolated, and the policies of its namespace are over their budget.",
	})
	chainedServices = invariant.NewExemption(invariant.Exemption{
		Name: "client-behind-two-services", Kind: invariant.Limit, Doc: "reference/policies.md#services",
		Scenario: "judge/testdata/client-behind-two-services", Mutant: 2704,
		Accepts: "One Service has led to another by way of the host, and the policies deny the node's address that " +
			"replaced the client's.",
	})
	unreadAnswer = invariant.NewExemption(invariant.Exemption{
		Name: "dns-answer-unread", Kind: invariant.Fault,
		Scenario: "domains/agent-down", Mutant: 2235,
		Accepts: "The address is from an answer of DNS that the agent has not judged yet, or that a fault or the " +
			"rate limit kept from it.",
	})
	answerBeforeRule = invariant.NewExemption(invariant.Exemption{
		Name: "dns-answer-before-rule", Kind: invariant.Limit, Doc: "reference/policies.md#domain-names",
		Scenario: "domains/resolve-for-a-new-rule", Mutant: 2221,
		Accepts: "The address is from an answer of DNS, and the rule has not applied to the Pod ever since.",
	})
	forgottenAnswer = invariant.NewExemption(invariant.Exemption{
		Name: "dns-answer-forgotten", Kind: invariant.Limit, Doc: "reference/policies.md#domain-names",
		Scenario: "judge/testdata/dns-answer-forgotten", Mutant: 2211,
		Accepts: "The address is from an answer of DNS, and the agent has restarted while the switch did not have it.",
	})
	evictedAnswer = invariant.NewExemption(invariant.Exemption{
		Name: "dns-answer-evicted", Kind: invariant.Limit, Doc: "reference/policies.md#domain-names",
		Scenario: "domains/many-names", Mutant: 2237,
		Accepts: "The address is from an answer of DNS, and the Pod has received more answers than the agent keeps.",
	})
)

func supportedBy(s support) func(verdict) bool { return func(v verdict) bool { return v.support == s } }

func doubted(d Doubt) func(verdict) bool { return func(v verdict) bool { return v.doubt == d } }

var (
	allowCheck = invariant.Allow(allowRule, invariant.When(formerPod, supportedBy(byFormerPod)))
	denyCheck  = invariant.Allow(denyRule,
		invariant.When(formerPod, supportedBy(byFormerPod)),
		invariant.When(overBudget, supportedBy(byBudget)),
		invariant.When(chainedServices, func(v verdict) bool { return v.chained }),
		invariant.When(TypedCommand, func(v verdict) bool { return v.unmarked }),
		invariant.When(unreadAnswer, doubted(Unread)),
		invariant.When(answerBeforeRule, doubted(BeforeRule)),
		invariant.When(forgottenAnswer, doubted(Forgotten)),
		invariant.When(evictedAnswer, doubted(Evicted)))
)
