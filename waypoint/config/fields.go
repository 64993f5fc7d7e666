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
	matchersv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// fieldCounts counts xDS fields by how the proxy treats them (see
// [xdsfields.SupportLevel]), for example as supported or as a reason to fail
// closed.
type fieldCounts [xdsfields.FailClosed + 1]int

// An xdsFieldCounter counts the fields that are set in xDS messages, by whether
// the proxy supports them. It caches each field's entry from the field support
// table, fields.txt. It is not safe for concurrent use.
type xdsFieldCounter struct {
	fieldSupportTable *xdsfields.Table
	// rulesByField and rulesByPath cache the rules looked up so far, including
	// the rules generated for fields that fields.txt does not list.
	rulesByField map[protoreflect.FieldDescriptor]*xdsfields.Rule
	rulesByPath  map[string]*xdsfields.Rule
	// internedStats interns the results that have no unsupported fields, by
	// their counts.
	internedStats map[fieldCounts]*fieldStats
	needsWalk     map[protoreflect.FullName]bool // see [errorCollector]
	locator       fieldLocator
}

func newFieldCounter() *xdsFieldCounter {
	return &xdsFieldCounter{
		fieldSupportTable: xdsfields.Load(),
		rulesByField:      map[protoreflect.FieldDescriptor]*xdsfields.Rule{},
		rulesByPath:       map[string]*xdsfields.Rule{},
		internedStats:     map[fieldCounts]*fieldStats{},
		needsWalk:         map[protoreflect.FullName]bool{},
		locator:           fieldLocator{},
	}
}

// A fieldStats summarizes which xDS fields are set in one listener, filter
// chain, cluster or endpoint, and lists the unsupported ones. It is immutable.
type fieldStats struct {
	fieldCounts fieldCounts
	// unsupportedFields lists the fields that are set but not supported.
	unsupportedFields []unsupportedFieldOccurrences
	// invalid is true if [xdsFieldCounter.countAndValidate] found an error.
	invalid bool
}

// hasIssues reports whether an unsupported field has an effect.
func (t *fieldStats) hasIssues() bool {
	return slices.ContainsFunc(t.unsupportedFields, func(f unsupportedFieldOccurrences) bool {
		return f.SupportLevel >= xdsfields.IgnoredAndReported
	})
}

// An unsupportedFieldOccurrences records how often an unsupported xDS field is
// set, and one example of its values.
type unsupportedFieldOccurrences struct {
	*xdsfields.Rule
	count        int
	exampleValue string
}

// checkUnsafeFields returns an error if the configuration sets an unsupported
// xDS field that is unsafe to ignore. ts records which fields are set. The
// error lists all such fields, except those for which other code, such as the
// route compiler, already fails closed.
func checkUnsafeFields(ts ...*fieldStats) error {
	var errs []error
	for _, t := range ts {
		first := len(errs)
		for _, f := range t.unsupportedFields {
			if f.SupportLevel == xdsfields.FailClosed && !f.CompilerFailsClosed {
				errs = append(errs, fmt.Errorf("field %s: %s", f.Path, f.Reason))
			}
		}
		slices.SortFunc(errs[first:], func(a, b error) int { return cmp.Compare(a.Error(), b.Error()) })
	}
	return errors.Join(errs...)
}

// mergeXDSFieldStats adds up the xDS field counts in ts and merges their lists
// of unsupported fields.
func mergeXDSFieldStats(ts []*fieldStats) *fieldStats {
	out := &fieldStats{}
	found := map[*xdsfields.Rule]int{}
	for _, t := range ts {
		out.invalid = out.invalid || t.invalid
		for i, n := range t.fieldCounts {
			out.fieldCounts[i] += n
		}
		for _, f := range t.unsupportedFields {
			if i, ok := found[f.Rule]; ok {
				out.unsupportedFields[i].count += f.count
				continue
			}
			found[f.Rule] = len(out.unsupportedFields)
			out.unsupportedFields = append(out.unsupportedFields, f)
		}
	}
	return out
}

// countFields counts the xDS fields that are set in the messages ms, and lists
// the unsupported ones. It reuses the Any messages that d has already decoded.
func (c *xdsFieldCounter) countFields(d *anyDecoder, ms ...proto.Message) *fieldStats {
	return c.walk(d, nil, ms)
}

// countAndValidate is like countFields, but also makes the checks of
// [errorCollector.checkMessage] in the same pass. It records only whether they
// failed, so that valid configuration does not pay for the paths in errors.
func (c *xdsFieldCounter) countAndValidate(d *anyDecoder, ms ...proto.Message) *fieldStats {
	ec := c.newErrorCollector()
	for _, m := range ms {
		ec.checkRules(m)
	}
	return c.walk(d, ec, ms)
}

func (c *xdsFieldCounter) newErrorCollector() *errorCollector {
	return &errorCollector{needsWalk: c.needsWalk}
}

func (c *xdsFieldCounter) walk(d *anyDecoder, ec *errorCollector, ms []proto.Message) *fieldStats {
	w := xdsFieldWalker{
		validator:         ec,
		xdsFieldCounter:   c,
		decoder:           d,
		unsupportedFields: map[*xdsfields.Rule]*unsupportedFieldOccurrences{},
	}
	for _, m := range ms {
		w.walkMessage(m.ProtoReflect())
	}
	t := &fieldStats{fieldCounts: w.fieldsPerSupportLevel, invalid: ec != nil && len(ec.errs) > 0}
	if len(w.unsupportedFields) == 0 && !t.invalid { // similar parts often have equal counts
		if shared := c.internedStats[t.fieldCounts]; shared != nil {
			return shared
		}
		c.internedStats[t.fieldCounts] = t
		return t
	}
	for _, r := range slices.SortedFunc(maps.Keys(w.unsupportedFields), func(a, b *xdsfields.Rule) int {
		return cmp.Compare(a.Path, b.Path)
	}) {
		t.unsupportedFields = append(t.unsupportedFields, *w.unsupportedFields[r])
	}
	return t
}

// An xdsFieldWalker traverses xDS messages and counts their supported and
// unsupported fields. It holds the state of one [xdsFieldCounter.countFields]
// call.
type xdsFieldWalker struct {
	*xdsFieldCounter
	decoder               *anyDecoder
	validator             *errorCollector // nil if the messages are only counted
	fieldsPerSupportLevel fieldCounts
	unsupportedFields     map[*xdsfields.Rule]*unsupportedFieldOccurrences
}

func (w *xdsFieldWalker) recordField(r *xdsfields.Rule, example func() string) {
	w.fieldsPerSupportLevel[r.SupportLevel]++
	if r.SupportLevel == xdsfields.Supported {
		return
	}
	f := w.unsupportedFields[r]
	if f == nil {
		f = &unsupportedFieldOccurrences{Rule: r, exampleValue: example()}
		w.unsupportedFields[r] = f
	}
	f.count++
}

// lookUpFieldSupport returns the entry of the field support table, fields.txt,
// that specifies how the proxy treats the xDS field fd.
func (c *xdsFieldCounter) lookUpFieldSupport(fd protoreflect.FieldDescriptor) *xdsfields.Rule {
	r := c.rulesByField[fd]
	if r == nil {
		r = c.fieldSupportTable.RuleForField(fd)
		c.rulesByField[fd] = r
	}
	return r
}

// ruleForPath returns the entry in fields.txt, the table of supported xDS
// fields, for the field with the given path. If the field is not listed, it
// returns a default entry. It is for fields that have no protobuf descriptor,
// such as the keys of a TypedStruct.
func (c *xdsFieldCounter) ruleForPath(path string, message protoreflect.FullName) *xdsfields.Rule {
	if r := c.fieldSupportTable.Rules[path]; r != nil {
		return r
	}
	r := c.rulesByPath[path]
	if r == nil {
		r = c.fieldSupportTable.RuleForUnknownField(message, path)
		c.rulesByPath[path] = r
	}
	return r
}

func (w *xdsFieldWalker) walkMessage(m protoreflect.Message) {
	name := m.Descriptor().FullName()
	switch x := m.Interface().(type) {
	case *anypb.Any:
		w.walkAny(x)
		return
	case *structpb.Struct, *structpb.Value, *structpb.ListValue:
		return
	case *matchersv3.RegexMatcher, *durationpb.Duration:
		if w.validator != nil {
			w.validator.checkNested(m)
		}
	}
	if m.Descriptor().ParentFile().Package() == "google.protobuf" {
		return // well-known types count as values
	}
	if u := m.GetUnknown(); len(u) > 0 {
		w.recordField(w.ruleForPath(string(name)+".(fields of a newer API)", name), func() string {
			return fmt.Sprintf("%d bytes", len(u))
		})
	}
	w.locator.forEachSet(m, func(fd protoreflect.FieldDescriptor) {
		r := w.lookUpFieldSupport(fd)
		if len(r.Overrides) > 0 {
			value := formatScalar(fd, m.Get(fd))
			if fd.IsList() {
				value = headersRuleKey(m.Interface())
			}
			if x := r.Overrides[value]; x != nil {
				r = x
			}
		}
		w.recordField(r, func() string { return formatExampleValue(fd, m.Get(fd)) })
		switch {
		case fd.Message() == nil:
		case r.SupportLevel == xdsfields.Supported && !r.Nested:
			w.walkField(fd, m.Get(fd))
		case w.validator != nil:
			w.validator.checkValue(fd, m.Get(fd))
		}
	})
}

// walkField descends into v, the value of the protobuf field fd, and counts the
// fields that are set in each nested message. The value may be a single
// message, a list or a map.
func (w *xdsFieldWalker) walkField(fd protoreflect.FieldDescriptor, v protoreflect.Value) {
	switch {
	case fd.IsMap():
		if fd.MapValue().Message() != nil {
			v.Map().Range(func(_ protoreflect.MapKey, x protoreflect.Value) bool {
				w.walkMessage(x.Message())
				return true
			})
		}
	case fd.IsList():
		for i := range v.List().Len() {
			w.walkMessage(v.List().Get(i).Message())
		}
	default:
		w.walkMessage(v.Message())
	}
}

// walkAny counts the fields of the extension in a. An extension whose type is
// not linked in is counted once, under its type name.
func (w *xdsFieldWalker) walkAny(a *anypb.Any) {
	if w.decoder.uncounted[a] {
		return
	}
	e, err := w.decoder.unpack(a)
	r := w.fieldSupportTable.ExtensionTypeRules[e.TypeName]
	switch {
	case w.validator == nil:
	case err != nil || r != nil:
		w.validator.checkAny(a)
	case e.needsValidation():
		w.validator.checkRules(e.Message)
	}
	if err != nil { // reported when the extension is compiled
		return
	}
	if r != nil {
		w.recordField(r, func() string { return "{…}" })
		return
	}
	if s, ok := e.Message.(*structpb.Struct); ok && e.TypeName != "google.protobuf.Struct" {
		for key, v := range s.GetFields() {
			w.recordField(w.ruleForPath("struct:"+e.TypeName+"."+key, protoreflect.FullName(e.TypeName)),
				func() string { return v.String() })
		}
		return
	}
	if e.Message == nil {
		w.recordField(w.ruleForPath(e.TypeName, protoreflect.FullName(e.TypeName)), func() string { return "" })
		return
	}
	w.walkMessage(e.Message.ProtoReflect())
}

// dynamicHeaderRuleKey selects the line "headers_to_add = (per connection)" in
// fields.txt, the table of supported xDS fields. That line applies if the value
// of a CONNECT request header could differ for each connection, which the proxy
// does not support.
const dynamicHeaderRuleKey = "(per connection)"

// headersRuleKey returns "(per connection)" if m is a tunneling_config that
// adds a header whose value could differ for each connection. Otherwise it
// returns "". A non-empty result selects a separate line for headers_to_add in
// fields.txt, the table of supported xDS fields.
func headersRuleKey(m proto.Message) string {
	t, ok := m.(*tcpv3.TcpProxy_TunnelingConfig)
	if !ok {
		return ""
	}
	for _, h := range t.GetHeadersToAdd() {
		f, err := parseFormatString(h.GetHeader().GetValue())
		if err == nil && f.readsUnknownFilterState() { // a parse error already fails the listener
			return dynamicHeaderRuleKey
		}
	}
	return ""
}

// formatScalar formats v as fields.txt writes values. It returns "" if v is not
// a scalar.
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
			x := m.Descriptor().Fields().ByName("value")
			if x != nil && x.Message() == nil && x.Kind() != protoreflect.BytesKind {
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

// maxExampleValueBytes limits the length, in bytes, of an example value in a
// report.
const maxExampleValueBytes = 60

// formatExampleValue formats v as an example value for the report. It hides
// strings in messages that may carry secrets: TLS material, Wasm environments,
// data sources and added headers. It also hides what looks like a credential.
func formatExampleValue(fd protoreflect.FieldDescriptor, v protoreflect.Value) string {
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
			return plural.Count(v.Map().Len(), "entry", "entries")
		case fd.IsList():
			return plural.Count(v.List().Len(), "entry", "entries")
		}
		return "{…}"
	}
	if fd.Kind() == protoreflect.StringKind && redact.HoldsCredential(string(fd.Name()), s) {
		return "…"
	}
	if len(s) > maxExampleValueBytes {
		s = s[:maxExampleValueBytes] + "…"
	}
	return s
}
