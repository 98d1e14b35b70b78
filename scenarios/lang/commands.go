package lang

import (
	"fmt"
	"slices"
	"strings"
)

// command holds the name, usage and help text of one scenario command. commandOf collects them from the syntax method
// of the command's step type.
type command struct {
	name string
	// forms holds the usage text of each form of the command, and usage joins them in one line.
	forms   []string
	usage   string
	meaning string
	// restAfter is the number of words after which the rest of the line is taken literally; 0 if that never happens.
	restAfter int
	// expectations has the keys that may follow the word expect. hasArrow is set if the command has FROM -> TO.
	expectations []string
	hasArrow     bool
	step         Step // zero value of the command's step type
}

// groups lists all commands by topic, in the order of the documentation.
var groups = []struct {
	title string
	steps []Step
}{
	{"Topology", []Step{BackendList{}, Option{}, Nodes{}, External{}, Network{}, Label{}, Annotate{}}},
	{"Kubernetes and the container runtime", []Step{
		Apply{}, Delete{}, Patch{}, Restart{}, Namespace{}, Pod{}, PodStart{}, PodStop{}, PodDelete{}, PodReady{},
		PodTerminate{}, CNI{}, Endpoints{},
	}},
	{"Time", []Step{Settle{}, Advance{}, StepEvents{}}},
	{"Traffic", []Step{Probe{}, Open{}, Close{}, Send{}, Stream{}, StreamStop{}, Inject{}, Forge{}, DNS{}, Lookup{}}},
	{"Faults", []Step{
		Agent{}, OVS{}, NodeDown{}, NodeUp{}, Partition{}, Heal{}, Loss{}, Clock{}, Watch{}, Fail{}, Host{},
		HostAddress{}, Encryption{}, NodeSetting{}, Protocol{},
	}},
	{"The life of a cluster", []Step{
		NodeJoin{}, NodeCordon{}, NodeUncordon{}, NodeDrain{}, NodeShutdown{}, NodeRemove{}, NodeChange{},
		NamespaceTerminate{}, APIBackup{}, APIRestore{}, ConntrackFill{},
	}},
	{"Looking and asserting", []Step{
		ExpectOwner{}, ExpectStatus{}, ExpectEvent{}, Mark{}, ExpectWrites{}, ExpectClean{}, ExpectObjects{},
		ExpectDump{}, Observe{}, ExpectRecords{},
		Trace{}, Dump{}, Get{}, Keep{},
	}},
}

var commandsByName = map[string]*command{}

func init() {
	for _, g := range groups {
		for _, s := range g.steps {
			c := commandOf(s)
			commandsByName[c.name] = c
		}
	}
}

// commandNamed returns the command with the given name, or nil if there is none.
func commandNamed(name string) *command { return commandsByName[name] }

// commandNames returns the sorted names of all commands, including the loop keyword "for".
func commandNames() []string {
	names := []string{"for"}
	for name := range commandsByName {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// Description is the help text of one command.
type Description struct {
	Name    string `json:"name"`
	Usage   string `json:"usage"`
	Meaning string `json:"meaning"`
}

// Descriptions returns the help text of all commands, including the loop keyword "for". Editors show these texts as
// hints.
func Descriptions() []Description {
	list := []Description{{"for", forUsage + " … }", "repeats the lines up to } with $VAR replaced"}}
	for _, g := range groups {
		for _, s := range g.steps {
			c := commandNamed(Command(s))
			list = append(list, Description{c.name, c.usage, c.meaning})
		}
	}
	return list
}

// Usage lists the commands with their options and meanings, for --help.
func Usage() string {
	var b strings.Builder
	b.WriteString("A scenario is a txtar archive: one command per line, then files, each below a line -- NAME --.\n" +
		"# starts a comment. A prefix [sim], [ovsdummy], [netns], [kernel] or [cluster] limits a command to that\n" +
		"backend, and [!NAME] excludes one. netns includes kernel. [kernel] also applies on sim with " +
		"datapath=kernel.\n" +
		"A line that checks or changes nothing fails, or gets a note. The prefix [noop] says that this is meant.\n" +
		forUsage + " … } repeats lines, replacing $VAR and ${VAR} in them and in the files they apply.\n" +
		"ADDRESS: " + addressForms + ". N: a node or owner/IP.\n" +
		"In expectations, KEY=A|B accepts either value, and KEY!=A|B accepts neither.\n")
	for _, g := range groups {
		fmt.Fprintf(&b, "\n%s\n", g.title)
		for _, s := range g.steps {
			c := commandNamed(Command(s))
			fmt.Fprintf(&b, "  %s\n        %s\n", c.usage, c.meaning)
		}
	}
	return b.String()
}
