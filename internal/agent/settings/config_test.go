package settings

import (
	"testing"

	. "github.com/onsi/gomega"
)

// changedSettings has a value other than the default for each setting that belongs to a node's configuration.
var changedSettings = map[string]string{
	"serviceCIDRs": "[10.96.0.0/12]", "trafficMode": "hybrid", "tunnelType": "vxlan", "proxyAll": "true",
	"proxyLoadBalancerIPs": "false", "skipServices": "[a/b]", "nodePortAddresses": "[192.0.2.0/24]",
	"loadBalancerMode": "dsr", "maxEgressIPsPerNode": "3", "exceptCIDRs": "[192.0.2.0/24]", "mtu": "1400",
	"auditEvery": "1m", "membership": "egressgroup", "networkPolicy": "audit", "flowLog": "all",
	"recordsPerSecond": "7", "encryption": "preferred", "clusterCIDRs": "[10.10.0.0/16]", "resolvers": "[a/b]",
	"minDomainTTL": "1m", "domainRepliesPerSecond": "7", "resolveNames": "true", "failback": "false",
	"strictEgress": "true", "hostRulesFirst": "true", "dropAntreaProtection": "true", "defaults": `"0.5"`,
	"fastPath": "true", "untrackedGossip": "true", "leaveOnStop": "true", "noSNAT": "true",
	"transportInterface": "eth1",
}

// daemonSettings are read by the agent's daemon, and are not part of a node's configuration.
var daemonSettings = []string{
	"releaseOutOfService", // read by the controller
	"memberTimeout", "memberRejoin", "agentGrace", "hardwareOffload", "tuneConntrack", "watchByNamespace",
}

func TestConfigKeepsEverySetting(t *testing.T) {
	g := NewWithT(t)
	unchanged, err := new(Settings).Config()
	g.Expect(err).NotTo(HaveOccurred())
	for _, name := range settingNames() {
		value, listed := changedSettings[name]
		if !listed {
			g.Expect(daemonSettings).To(ContainElement(name), "add the setting to one of the lists of this test")
			continue
		}
		file, err := Parse[Mode]([]byte(name + ": " + value))
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(file.Config()).NotTo(Equal(unchanged), "Config loses the setting %s", name)
	}
}
