package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"

	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
)

// tallied is how many fields have each class.
type classCounts [xdsfields.FailClosed + 1]int

// census counts the fields that are set. It remembers which rule belongs to which field; it is for one goroutine.
type fieldCounter struct {
	table *xdsfields.Table
	// byField and byPath hold the rules found so far; a field without a line gets one made up.
	rulesByField map[protoreflect.FieldDescriptor]*xdsfields.Rule
	rulesByPath  map[string]*xdsfields.Rule
	// plain are tallies without findings, by their counts.
	sharedUsage map[classCounts]*fieldUsage
}

func newFieldCounter() *fieldCounter {
	return &fieldCounter{
		table: xdsfields.Load(), rulesByField: map[protoreflect.FieldDescriptor]*xdsfields.Rule{},
		rulesByPath: map[string]*xdsfields.Rule{}, sharedUsage: map[classCounts]*fieldUsage{},
	}
}

// tally is the census of one part of the configuration. It is immutable once taken.
type fieldUsage struct {
	counts classCounts
	// found holds what is not honoured, in no order.
	unsupported []fieldOccurrence
}

// finding is a field that is not honoured: how often, and one value that it has.
type fieldOccurrence struct {
	*xdsfields.Rule
	count   int
	example string
}

// refusedBy joins the refused fields of the parts of one resource, without those that somebody else refuses; nil if there is none.
func failClosedError(ts ...*fieldUsage) error {
	var errs []error
	for _, t := range ts {
		first := len(errs)
		for _, f := range t.unsupported {
			if f.Class == xdsfields.FailClosed && !f.EnforcedElsewhere {
				errs = append(errs, fmt.Errorf("field %s: %s", f.Path, f.Reason))
			}
		}
		slices.SortFunc(errs[first:], func(a, b error) int { return cmp.Compare(a.Error(), b.Error()) })
	}
	return errors.Join(errs...)
}

// sum is the tally of several parts.
func sumUsage(ts []*fieldUsage) *fieldUsage {
	out := &fieldUsage{}
	found := map[*xdsfields.Rule]int{}
	for _, t := range ts {
		for i, n := range t.counts {
			out.counts[i] += n
		}
		for _, f := range t.unsupported {
			if i, ok := found[f.Rule]; ok {
				out.unsupported[i].count += f.count
				continue
			}
			found[f.Rule] = len(out.unsupported)
			out.unsupported = append(out.unsupported, f)
		}
	}
	return out
}

// take counts what is set in messages, which d has decoded before where it could.
func (c *fieldCounter) countFields(d *anyDecoder, ms ...proto.Message) *fieldUsage {
	w := fieldWalker{fieldCounter: c, decoder: d, unsupported: map[*xdsfields.Rule]*fieldOccurrence{}}
	for _, m := range ms {
		w.walkMessage(m.ProtoReflect())
	}
	t := &fieldUsage{counts: w.counts}
	if len(w.unsupported) == 0 { // parts that are alike have many equal ones
		if shared := c.sharedUsage[t.counts]; shared != nil {
			return shared
		}
		c.sharedUsage[t.counts] = t
		return t
	}
	for _, r := range slices.SortedFunc(maps.Keys(w.unsupported), func(a, b *xdsfields.Rule) int {
		return cmp.Compare(a.Path, b.Path)
	}) {
		t.unsupported = append(t.unsupported, *w.unsupported[r])
	}
	return t
}

// walker is one pass.
type fieldWalker struct {
	*fieldCounter
	decoder     *anyDecoder
	counts      classCounts
	unsupported map[*xdsfields.Rule]*fieldOccurrence
}

func (w *fieldWalker) recordField(r *xdsfields.Rule, example func() string) {
	w.counts[r.Class]++
	if r.Class == xdsfields.Supported {
		return
	}
	f := w.unsupported[r]
	if f == nil {
		f = &fieldOccurrence{Rule: r, example: example()}
		w.unsupported[r] = f
	}
	f.count++
}

// rule finds the rule of a field.
func (c *fieldCounter) ruleForField(fd protoreflect.FieldDescriptor) *xdsfields.Rule {
	r := c.rulesByField[fd]
	if r == nil {
		r = c.table.RuleFor(fd)
		c.rulesByField[fd] = r
	}
	return r
}

// path finds the rule of what is no field of a message that is linked in.
func (c *fieldCounter) ruleForPath(path string, message protoreflect.FullName) *xdsfields.Rule {
	if r := c.table.Rules[path]; r != nil {
		return r
	}
	r := c.rulesByPath[path]
	if r == nil {
		r = c.table.UnlistedRule(message, path)
		c.rulesByPath[path] = r
	}
	return r
}

func (w *fieldWalker) walkMessage(m protoreflect.Message) {
	name := m.Descriptor().FullName()
	switch x := m.Interface().(type) {
	case *anypb.Any:
		w.walkAny(x)
		return
	case *structpb.Struct, *structpb.Value, *structpb.ListValue:
		return
	}
	if m.Descriptor().ParentFile().Package() == "google.protobuf" {
		return // Duration, wrappers and the like are values
	}
	if u := m.GetUnknown(); len(u) > 0 {
		w.recordField(w.ruleForPath(string(name)+".(fields of a newer API)", name), func() string {
			return fmt.Sprintf("%d bytes", len(u))
		})
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		r := w.ruleForField(fd)
		if len(r.ValueRules) > 0 {
			value := formatScalar(fd, v)
			if fd.IsList() {
				value = listVariant(m.Interface())
			}
			if x := r.ValueRules[value]; x != nil {
				r = x
			}
		}
		w.recordField(r, func() string { return formatExample(fd, v) })
		if r.Class == xdsfields.Supported && !r.CoversSubfields {
			w.walkField(fd, v)
		}
		return true
	})
}

// below goes on into messages.
func (w *fieldWalker) walkField(fd protoreflect.FieldDescriptor, v protoreflect.Value) {
	switch {
	case fd.IsMap():
		if fd.MapValue().Message() != nil {
			v.Map().Range(func(_ protoreflect.MapKey, x protoreflect.Value) bool {
				w.walkMessage(x.Message())
				return true
			})
		}
	case fd.Message() == nil:
	case fd.IsList():
		for i := range v.List().Len() {
			w.walkMessage(v.List().Get(i).Message())
		}
	default:
		w.walkMessage(v.Message())
	}
}

// any goes on into an extension. One that is not linked in counts by its type.
func (w *fieldWalker) walkAny(a *anypb.Any) {
	if w.decoder.skipCounting[a] {
		return
	}
	e, err := w.decoder.unpack(a)
	if err != nil { // whoever compiles it says what is wrong
		return
	}
	if r := w.table.TypeRules[e.Type]; r != nil {
		w.recordField(r, func() string { return "{…}" })
		return
	}
	if s, ok := e.Message.(*structpb.Struct); ok && e.Type != "google.protobuf.Struct" {
		for key, v := range s.GetFields() {
			w.recordField(w.ruleForPath("struct:"+e.Type+"."+key, protoreflect.FullName(e.Type)),
				func() string { return v.String() })
		}
		return
	}
	if e.Message == nil {
		w.recordField(w.ruleForPath(e.Type, protoreflect.FullName(e.Type)), func() string { return "" })
		return
	}
	w.walkMessage(e.Message.ProtoReflect())
}

// perConnection is how fields.txt writes a list of headers of which one has a value that belongs to the connection.
const perConnectionVariant = "(per connection)"

// variant tells apart what fields.txt treats differently though it is no single value; "" for the ordinary.
func listVariant(m proto.Message) string {
	t, ok := m.(*tcpv3.TcpProxy_TunnelingConfig)
	if !ok {
		return ""
	}
	for _, h := range t.GetHeadersToAdd() {
		f, err := parseFormatString(h.GetHeader().GetValue())
		if err == nil && f.isPerConnection() { // an error refuses the listener by itself
			return perConnectionVariant
		}
	}
	return ""
}

// scalar renders a value as fields.txt writes it; "" if it is none.
func formatScalar(fd protoreflect.FieldDescriptor, v protoreflect.Value) string {
	if fd.IsList() || fd.IsMap() {
		return ""
	}
	switch fd.Kind() {
	case protoreflect.EnumKind:
		if ev := fd.Enum().Values().ByNumber(v.Enum()); ev != nil {
			return string(ev.Name())
		}
		return strconv.Itoa(int(v.Enum()))
	case protoreflect.MessageKind, protoreflect.GroupKind:
		m := v.Message()
		if d, ok := m.Interface().(*durationpb.Duration); ok {
			return d.AsDuration().String()
		}
		if fd.Message().ParentFile().Package() == "google.protobuf" {
			if x := m.Descriptor().Fields().ByName("value"); x != nil && x.Message() == nil &&
				x.Kind() != protoreflect.BytesKind {
				return m.Get(x).String()
			}
		}
		return ""
	case protoreflect.BytesKind:
		return ""
	default:
		return v.String()
	}
}

// maxExample bounds the example value of a report.
const maxExampleLen = 60

// example renders a value for the report. Texts of messages that may carry secrets (TLS material, Wasm environments, data
// sources, headers that are added) are not shown.
func formatExample(fd protoreflect.FieldDescriptor, v protoreflect.Value) string {
	if fd.Kind() == protoreflect.StringKind || fd.Kind() == protoreflect.BytesKind {
		m := strings.ToLower(string(fd.ContainingMessage().FullName()))
		for _, s := range []string{"tls", "secret", "wasm", "datasource", "header", "credential", "password"} {
			if strings.Contains(m, s) {
				return "…"
			}
		}
	}
	s := formatScalar(fd, v)
	if s == "" {
		switch {
		case fd.IsMap():
			return fmt.Sprintf("%d entries", v.Map().Len())
		case fd.IsList():
			return fmt.Sprintf("%d entries", v.List().Len())
		}
		return "{…}"
	}
	if len(s) > maxExampleLen {
		s = s[:maxExampleLen] + "…"
	}
	return s
}
