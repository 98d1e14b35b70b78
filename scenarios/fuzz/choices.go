package fuzz

// otherChoices has the other value of each setting with which a site can give up a default behaviour.
var otherChoices = []struct{ name, value string }{
	{"failback", "true"},
	{"strictEgress", "false"},
	{"agentGrace", "0s"},
	{"hostRulesFirst", "false"},
	{"acceptVirtualSources", "false"},
	{"fastPath", "false"},
	{"untrackedGossip", "false"},
	{"removeKubeProxyRules", "false"},
	{"leaveOnStop", "true"},
}

// addOtherChoices gives up some default behaviours in two of any four consecutive seeds, one on each datapath. The
// other seeds test the cluster that the chart installs. Some of the later episodes depend on these options.
func (g *generator) addOtherChoices() {
	g.reseed(moveStream)
	if g.seed%4 < 2 {
		return
	}
	for _, choice := range otherChoices {
		switch {
		case g.chance(50):
			g.prependOption(choice.name, choice.value)
		case choice.name == "agentGrace" && g.chance(50):
			g.prependOption(choice.name, "90s")
		}
	}
}
