package ovs_test

import (
	"context"
	"fmt"
	"os/exec"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath"
	"towtank/datapath/ovs"
)

func TestAuditOfALargeSwitch(t *testing.T) {
	g := NewWithT(t)
	l := start(t)
	numbered := func(table, n int) datapath.Object {
		return flow(t, fmt.Sprintf("cookie=0x1%014x,table=%d,priority=%d,actions=drop", n/4, table, n))
	}
	var all []datapath.Object
	for n := range 5000 {
		all = append(all, numbered(n%3, n))
	}
	l.mustApply(datapath.StageBundle, put(all...)...)
	g.Expect(l.CookiesSuffice()).To(BeTrue())
	written := l.dump()
	g.Expect(written).To(HaveLen(len(all)))

	other := *l
	var err error
	other.Switch, err = ovs.Connect(context.Background(), l.cfg)
	g.Expect(err).NotTo(HaveOccurred())
	defer other.Close()
	other.mustApply(datapath.StageBundle, put(numbered(200, 9000))...)
	g.Expect(l.CookiesSuffice()).To(BeTrue(), "learned flows are no reason to search")
	g.Expect(l.dump()).To(Equal(written))

	// Open vSwitch has hidden flows with the cookie 0 too, and the driver does not know write_metadata.
	for _, foreign := range []string{"table=5,actions=drop", "cookie=7,table=6,actions=write_metadata:1"} {
		out, err := exec.Command("ovs-ofctl", "-OOpenFlow15", "add-flow", l.cfg.OpenFlow, foreign).CombinedOutput()
		g.Expect(err).NotTo(HaveOccurred(), string(out))
		g.Expect(l.CookiesSuffice()).To(BeFalse())
		g.Expect(l.dump()).To(Equal(written))
		g.Expect(l.CookiesSuffice()).To(BeTrue(), foreign)
	}

	// The number of flows stays the same, and the new one has a cookie that the first connection has never seen.
	added := numbered(1, 6000)
	deleted := all[1]
	other.mustApply(datapath.StageBundle, datapath.Op{New: added}, datapath.Op{Old: deleted})
	g.Expect(l.CookiesSuffice()).To(BeFalse())
	for range 2 {
		g.Expect(l.dump()).To(And(HaveLen(len(all)), ContainElement("flow "+added.String()),
			Not(ContainElement("flow "+deleted.String()))))
		g.Expect(l.CookiesSuffice()).To(BeTrue())
	}
}

func TestDumpReusesOnlyEqualObjects(t *testing.T) {
	g := NewWithT(t)
	l := start(t)
	sameFlow := flow(t, "cookie=0x100000000000001,table=1,priority=1,actions=drop")
	sameGroup := group(t, "group_id=1,type=all,bucket=bucket_id:0,actions=output:1")
	changedFlow := flow(t, "cookie=0x100000000000001,table=1,priority=2,actions=drop")
	changedGroup := group(t, "group_id=2,type=all,bucket=bucket_id:0,actions=output:1")
	unknownFlow := flow(t, "cookie=0x100000000000001,table=1,priority=3,actions=drop")
	l.mustApply(datapath.StageBundle, put(sameGroup, changedGroup, sameFlow, changedFlow, unknownFlow)...)
	want := l.dump()

	known := map[datapath.Key]datapath.Object{
		sameFlow.Key():     sameFlow,
		sameGroup.Key():    sameGroup,
		changedFlow.Key():  flow(t, "cookie=0x100000000000001,table=1,priority=2,actions=output:2"),
		changedGroup.Key(): group(t, "group_id=2,type=all,bucket=bucket_id:0,actions=output:2"),
	}
	reader := *l
	reader.cfg.Known = func(k datapath.Key) datapath.Object { return known[k] }
	var err error
	reader.Switch, err = ovs.Connect(context.Background(), reader.cfg)
	g.Expect(err).NotTo(HaveOccurred())
	defer reader.Close()
	g.Expect(reader.dump()).To(Equal(want))

	var dumped []datapath.Object
	reader.Dump(func(objects []datapath.Object, _ error) { dumped = objects })
	reader.until("dump", func() bool { return dumped != nil })
	g.Expect(dumped).To(ContainElements(BeIdenticalTo(sameFlow), BeIdenticalTo(sameGroup)))
}
