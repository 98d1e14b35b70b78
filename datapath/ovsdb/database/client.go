// Package database is a client of Open vSwitch's database: the JSON-RPC protocol of RFC 7047, for the ports of
// one bridge.
package database

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/datapath"
	"towtank/datapath/jsonrpc"
	"towtank/datapath/ovsdb"
)

// Name is the name of Open vSwitch's database.
const Name = "Open_vSwitch"

const (
	dialTimeout = 10 * time.Second // includes the first list of ports
	echoEvery   = 5 * time.Second
)

// Config configures a Client.
type Config struct {
	Network, Address string // "unix", PATH or "tcp", HOST:PORT
	Bridge           string
	// Before lists the ports that were reported over an earlier connection. Changed is first called for each of them
	// that no longer exists, and then for the existing ports, even if they are unchanged.
	Before []string
	// Changed, if not nil, is called on the reading goroutine for every port whose number or link state has changed. It
	// is called for the existing ports before Open returns.
	Changed func(datapath.PortEvent)
	// EchoEvery is how long the server may be silent before the client sends an echo request. The connection is closed
	// after three times as long. 0 means 5 s.
	EchoEvery time.Duration
}

// Client is a connection to Open vSwitch's database. It caches the ports of one bridge, and the server's updates keep
// that cache current. The Client replies to the server's echo requests. It does not reconnect: open a new Client after
// the connection ends.
type Client struct {
	bridge  string
	changed func(datapath.PortEvent)
	conn    *jsonrpc.Conn

	mu         sync.Mutex
	rows       map[string]map[string]row // the cache, by table and UUID
	lastEvents map[string]datapath.PortEvent
	curCfg     int64
	cfgWaiters []cfgWaiter
	// deletions counts, for each port name, the deletions that ovs-vswitchd may not have applied yet.
	deletions map[string]int
}

// row maps column names to decoded values. Rows are cached in decoded form, because each update scans all ports.
type row map[string]any

// cfgWaiter is a callback that waits for ovs-vswitchd to apply a database change. It is due when the column cur_cfg
// reaches the sequence number cfg.
type cfgWaiter struct {
	cfg  int64
	done func(error)
}

// ErrNoBridge is the error for a write to a bridge that is not in the database.
var ErrNoBridge = errors.New("the bridge is not in the database")

// Dial is shorthand for Open with a background context and a Config made from the arguments.
func Dial(network, address, bridge string, changed func(datapath.PortEvent)) (*Client, error) {
	return Open(context.Background(), Config{Network: network, Address: address, Bridge: bridge, Changed: changed})
}

// Open connects to the database server and reads the ports of the bridge. It returns an error if that takes more than
// 10 s, or if the context ends first. The context is not used after Open returns.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	if cfg.EchoEvery == 0 {
		cfg.EchoEvery = echoEvery
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, cfg.Network, cfg.Address)
	if err != nil {
		return nil, fmt.Errorf("ovsdb: %w", err)
	}
	c := &Client{bridge: cfg.Bridge, changed: cfg.Changed, rows: map[string]map[string]row{},
		lastEvents: map[string]datapath.PortEvent{}, deletions: map[string]int{}}
	for _, name := range cfg.Before {
		// the last state is unknown; any port with a number differs from this
		c.lastEvents[name] = datapath.PortEvent{}
	}
	c.conn = jsonrpc.New(conn, c.handleNotification)
	columns := func(names ...string) any { return map[string]any{"columns": names} }
	first := make(chan error, 1)
	c.conn.Go("monitor", []any{Name, "", map[string]any{
		"Bridge": columns("name", "ports", "datapath_type"),
		"Port":   columns("name", "interfaces", "external_ids", "tag"),
		"Interface": columns("name", "type", "options", "ofport", "ofport_request", "mac", "mtu_request",
			"link_state", "error"),
		"Open_vSwitch": columns("cur_cfg"),
	}}, func(raw json.RawMessage, err error) { // in the reading goroutine, before the first update
		if err == nil {
			err = c.update(raw)
		}
		first <- err
	})
	select {
	case err = <-first:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		c.conn.Close()
		return nil, fmt.Errorf("ovsdb: monitor: %w", err)
	}
	c.conn.KeepAlive(cfg.EchoEvery)
	go c.failWaiters()
	return c, nil
}

// failWaiters blocks until the connection ends, and then fails all callbacks that wait for ovs-vswitchd.
func (c *Client) failWaiters() {
	<-c.conn.Done()
	c.mu.Lock()
	waiters := c.cfgWaiters
	c.cfgWaiters = nil
	c.mu.Unlock()
	for _, w := range waiters {
		w.done(c.conn.Err())
	}
}

// Close ends the connection.
func (c *Client) Close() { c.conn.Close() }

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.conn.Done() }

func (c *Client) handleNotification(method string, params json.RawMessage) {
	var p []json.RawMessage
	if method != "update" || json.Unmarshal(params, &p) != nil || len(p) != 2 {
		return
	}
	if err := c.update(p[1]); err != nil {
		c.conn.Close()
	}
}

// update applies a table-updates object (RFC 7047) to the cache, and reports the resulting port changes. It then runs
// the Sync callbacks whose writes ovs-vswitchd has now applied.
func (c *Client) update(raw json.RawMessage) error {
	var tables map[string]map[string]struct{ New row }
	if err := json.Unmarshal(raw, &tables); err != nil {
		return fmt.Errorf("update %.100s: %w", raw, err)
	}
	c.mu.Lock()
	for name, rows := range tables {
		if c.rows[name] == nil {
			c.rows[name] = map[string]row{}
		}
		for id, r := range rows {
			if r.New == nil {
				delete(c.rows[name], id)
			} else {
				c.rows[name][id] = r.New
			}
		}
	}
	for _, r := range c.rows["Open_vSwitch"] {
		c.curCfg = numberOf(r["cur_cfg"])
	}
	events := c.portEvents()
	var due []func(error)
	c.cfgWaiters = slices.DeleteFunc(c.cfgWaiters, func(w cfgWaiter) bool {
		if w.cfg <= c.curCfg {
			due = append(due, w.done)
		}
		return w.cfg <= c.curCfg
	})
	c.mu.Unlock()
	for _, e := range events {
		if c.changed != nil {
			c.changed(e)
		}
	}
	for _, done := range due {
		done(nil)
	}
	return nil
}

// bridgeRow returns the cached row of the bridge, or nil if the bridge does not exist.
func (c *Client) bridgeRow() row {
	for _, r := range c.rows["Bridge"] {
		if textOf(r["name"]) == c.bridge {
			return r
		}
	}
	return nil
}

// portRows holds the cached Port and Interface rows of one port, with their UUIDs.
type portRows struct {
	portID, ifaceID string
	port, iface     row
}

func (c *Client) ports() map[string]portRows {
	out := map[string]portRows{}
	for _, id := range textsOf(c.bridgeRow()["ports"]) {
		p := c.rows["Port"][id]
		if p == nil {
			continue
		}
		for _, i := range textsOf(p["interfaces"]) {
			out[textOf(p["name"])] = portRows{id, i, p, c.rows["Interface"][i]}
		}
	}
	return out
}

// portEvents returns an event for each port that has changed since the last call, with the removed ports first. The
// caller must hold c.mu.
func (c *Client) portEvents() []datapath.PortEvent {
	now := map[string]datapath.PortEvent{}
	for name, p := range c.ports() {
		if name == c.bridge {
			continue
		}
		e := datapath.PortEvent{Name: name}
		if n := numberOf(p.iface["ofport"]); n > 0 {
			e.OFPort, e.Up = uint32(n), textOf(p.iface["link_state"]) != "down"
		}
		now[name] = e
	}
	var events []datapath.PortEvent
	for _, name := range slices.Sorted(maps.Keys(c.lastEvents)) {
		if _, there := now[name]; !there {
			events = append(events, datapath.PortEvent{Name: name})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if e, old := now[name], c.lastEvents[name]; e != old {
			events = append(events, e)
		}
	}
	c.lastEvents = now
	return events
}

// Ports returns the ports of the bridge, sorted by name. It omits the bridge's own local port, and any port that
// ovsdb.Port cannot represent.
func (c *Client) Ports() []*ovsdb.Port {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.ports()
	var out []*ovsdb.Port
	for _, name := range slices.Sorted(maps.Keys(all)) {
		p := all[name]
		if name == c.bridge || p.iface == nil {
			continue
		}
		made, err := ovsdb.NewPort(ovsdb.PortSpec{
			Name:          name,
			Type:          strings.TrimSuffix(textOf(p.iface["type"]), "system"),
			Options:       mapOf(p.iface["options"]),
			ExternalIDs:   mapOf(p.port["external_ids"]),
			OFPortRequest: uint16(numberOf(p.iface["ofport_request"])),
			MAC:           textOf(p.iface["mac"]),
			Tag:           uint16(numberOf(p.port["tag"])),
			MTURequest:    uint16(numberOf(p.iface["mtu_request"])),
		})
		if err == nil {
			out = append(out, made)
		}
	}
	return out
}

// HasBridge reports whether there is a bridge of this name.
func (c *Client) HasBridge(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.rows["Bridge"] { // the order does not matter
		if textOf(r["name"]) == name {
			return true
		}
	}
	return false
}

// DatapathType returns the bridge's datapath_type: "" or "system", "netdev", "dummy".
func (c *Client) DatapathType() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return textOf(c.bridgeRow()["datapath_type"])
}

// Apply creates, updates and deletes ports in one transaction. If a transaction with several ops is refused, Apply
// retries each op in its own transaction, to find the op at fault. If a port was just deleted, Apply waits for
// ovs-vswitchd before it creates that port again.
//
// The callback done is called once, usually from another goroutine. If the transaction cannot be sent, done is called
// before Apply returns.
func (c *Client) Apply(ops []datapath.Op, done func([]datapath.OpResult)) {
	c.transactAfterDeletions(ops, func(err error) {
		var serverErr *jsonrpc.Error
		switch {
		case err == nil:
			done(datapath.AllResults(len(ops), datapath.Done, nil))
		case c.conn.Err() != nil && !errors.As(err, &serverErr):
			done(datapath.AllResults(len(ops), datapath.Unknown, err))
		case len(ops) == 1:
			done(datapath.AllResults(1, datapath.Refused, err))
		default:
			c.applyEach(ops, nil, done)
		}
	})
}

func (c *Client) applyEach(ops []datapath.Op, results []datapath.OpResult, done func([]datapath.OpResult)) {
	if len(results) == len(ops) {
		done(results)
		return
	}
	i := len(results)
	c.Apply(ops[i:i+1], func(r []datapath.OpResult) { c.applyEach(ops, append(results, r...), done) })
}

func (c *Client) transact(ops []datapath.Op, done func(error)) {
	params := []any{Name}
	c.mu.Lock()
	existing := c.ports()
	hasBridge := c.bridgeRow() != nil
	c.mu.Unlock()
	if !hasBridge {
		done(fmt.Errorf("ovsdb: %s: %w", c.bridge, ErrNoBridge))
		return
	}
	for i, op := range ops {
		old, exists := existing[op.Key().Name]
		switch p, isPort := op.New.(*ovsdb.Port); {
		case op.Delete() && !exists:
		case op.Delete():
			params = append(params, c.mutatePorts("delete", wireUUID(old.portID)))
		case !isPort:
			done(fmt.Errorf("ovsdb: %s: not a port but %T", op.Key(), op.New))
			return
		default:
			params = append(params, c.putOperations(p, i, old, exists)...)
		}
	}
	c.conn.Go("transact", params, func(raw json.RawMessage, err error) {
		if err == nil {
			_, err = txnError(raw)
		}
		done(err)
	})
}

func (c *Client) mutatePorts(how string, id any) any {
	return map[string]any{
		"op": "mutate", "table": "Bridge", "where": []any{[]any{"name", "==", c.bridge}},
		"mutations": []any{[]any{"ports", how, wireSet(id)}},
	}
}

func (c *Client) putOperations(p *ovsdb.Port, i int, old portRows, exists bool) []any {
	optional := func(present bool, v any) any {
		if present {
			return v
		}
		return wireSet()
	}
	iface := map[string]any{
		"type":           p.Type(),
		"options":        wireMap(p.Options()),
		"ofport_request": optional(p.OFPortRequest() != 0, p.OFPortRequest()),
		"mac":            optional(p.MAC() != "", p.MAC()),
		"mtu_request":    optional(p.MTURequest() != 0, p.MTURequest()),
	}
	portRow := map[string]any{"external_ids": wireMap(p.ExternalIDs()), "tag": optional(p.Tag() != 0, p.Tag())}
	if exists {
		where := func(id string) any { return []any{[]any{"_uuid", "==", wireUUID(id)}} }
		return []any{
			map[string]any{"op": "update", "table": "Interface", "where": where(old.ifaceID), "row": iface},
			map[string]any{"op": "update", "table": "Port", "where": where(old.portID), "row": portRow},
		}
	}
	ifaceName := fmt.Sprintf("iface%d", i)
	portName := fmt.Sprintf("port%d", i)
	iface["name"] = p.Name()
	portRow["name"] = p.Name()
	portRow["interfaces"] = wireNamed(ifaceName)
	return []any{
		map[string]any{"op": "insert", "table": "Interface", "row": iface, "uuid-name": ifaceName},
		map[string]any{"op": "insert", "table": "Port", "row": portRow, "uuid-name": portName},
		c.mutatePorts("insert", wireNamed(portName)),
	}
}

// Transact runs ops (RFC 7047, section 5.2) in one transaction, and waits for the result.
func (c *Client) Transact(ops ...any) error {
	raw, err := c.conn.Call("transact", append([]any{Name}, ops...))
	if err != nil {
		return fmt.Errorf("ovsdb: %w", err)
	}
	_, err = txnError(raw)
	return err
}

// Sync calls done when ovs-vswitchd has applied all earlier writes to the database.
func (c *Client) Sync(done func(error)) {
	c.conn.Go("transact", []any{
		Name,
		map[string]any{"op": "mutate", "table": "Open_vSwitch", "where": []any{},
			"mutations": []any{[]any{"next_cfg", "+=", 1}}},
		map[string]any{"op": "select", "table": "Open_vSwitch", "where": []any{}, "columns": []any{"next_cfg"}},
	}, func(raw json.RawMessage, err error) {
		if err == nil {
			_, err = txnError(raw)
		}
		var results []struct{ Rows []row }
		if err == nil {
			err = json.Unmarshal(raw, &results)
		}
		if err == nil && (len(results) < 2 || len(results[1].Rows) == 0) {
			err = fmt.Errorf("ovsdb: sync: results %.100s", raw)
		}
		if err != nil {
			done(err)
			return
		}
		c.await(numberOf(results[1].Rows[0]["next_cfg"]), done)
	})
}

// await calls done when ovs-vswitchd has applied the database changes up to the sequence number cfg, as shown by the
// column cur_cfg. If the connection ends first, done receives an error.
func (c *Client) await(cfg int64, done func(error)) {
	c.mu.Lock()
	// A reply may be handled while the connection is closing. failWaiters may have run already, so check the connection
	// before adding a waiter.
	err := c.conn.Err()
	if err == nil && c.curCfg < cfg {
		c.cfgWaiters = append(c.cfgWaiters, cfgWaiter{cfg, done})
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()
	done(err)
}
