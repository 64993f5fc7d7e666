package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
)

// dropInvalidSettings removes from m the invalid settings that fields.txt lists
// as optional, and negative durations. It returns a note for each. Inner settings go
// first, so an invalid tag does not disable tracing. prefix precedes the names of
// m's fields in notes.
func (c *xdsFieldCounter) dropInvalidSettings(m protoreflect.Message, prefix string) (notes []Note) {
	switch x := m.Interface().(type) {
	case *anypb.Any:
		return c.dropInvalidSettingsOfAny(x, prefix)
	case *corev3.HttpUri:
		// The timeout is optional for Istio, but required by Envoy.
		if x.GetTimeout() == nil || x.GetTimeout().AsDuration() < 0 {
			problem := "must not be negative"
			if x.GetTimeout() == nil {
				problem = "value is required"
			}
			x.Timeout = durationpb.New(httpservice.DefaultTimeout)
			text := fmt.Sprintf("%stimeout: %s; using %v", prefix, problem, httpservice.DefaultTimeout)
			return []Note{{Text: text, Invalid: true}}
		}
	}
	if m.Descriptor().ParentFile().Package() == "google.protobuf" {
		return nil
	}
	c.locator.forEachSet(m, func(fd protoreflect.FieldDescriptor) {
		keep := func(path string, v protoreflect.Value) bool {
			if inner, ok := v.Interface().(protoreflect.Message); ok {
				notes = append(notes, c.dropInvalidSettings(inner, path+".")...)
			}
			if !c.fieldSupportTable.IsOptional(fd.FullName()) && !isNegativeDuration(v) {
				return true
			}
			err := c.checkSetting(m.New(), fd, v)
			if err != nil {
				text := fmt.Sprintf("%s: ignored because it is invalid: %v", path, err)
				notes = append(notes, Note{Text: text, Invalid: true})
			}
			return err == nil
		}
		path, v := prefix+string(fd.Name()), m.Get(fd)
		switch {
		case fd.IsMap():
			v.Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
				if inner, ok := v.Interface().(protoreflect.Message); ok {
					notes = append(notes, c.dropInvalidSettings(inner, fmt.Sprintf("%s[%v].", path, key))...)
				}
				return true
			})
		case fd.IsList():
			list, kept := v.List(), 0
			for i := range list.Len() {
				if keep(fmt.Sprintf("%s[%d]", path, i), list.Get(i)) {
					list.Set(kept, list.Get(i))
					kept++
				}
			}
			list.Truncate(kept)
		default:
			if !keep(path, v) {
				resetSetting(m, fd)
			}
		}
	})
	return notes
}

// istioTimeouts holds the timeouts that istiod sends by default, where Envoy's
// default for an absent field differs. Zero means no timeout.
var istioTimeouts = map[protoreflect.FullName]time.Duration{
	"envoy.config.route.v3.RouteAction.timeout":       0,
	"envoy.config.cluster.v3.Cluster.connect_timeout": 10 * time.Second,
	typeHCM + ".stream_idle_timeout":                  0,
}

// resetSetting gives the field fd of m the value that it has in Istio if nobody
// sets it.
func resetSetting(m protoreflect.Message, fd protoreflect.FieldDescriptor) {
	timeout, ok := istioTimeouts[fd.FullName()]
	if !ok {
		m.Clear(fd)
		return
	}
	m.Set(fd, protoreflect.ValueOfMessage(durationpb.New(timeout).ProtoReflect()))
}

func isNegativeDuration(v protoreflect.Value) bool {
	m, ok := v.Interface().(protoreflect.Message)
	if !ok {
		return false
	}
	d, ok := m.Interface().(*durationpb.Duration)
	return ok && d.AsDuration() < 0
}

// dropInvalidSettingsOfAny leaves an extension that can affect access unchanged,
// even if it contains a type that is optional elsewhere, such as a retry policy.
func (c *xdsFieldCounter) dropInvalidSettingsOfAny(a *anypb.Any, prefix string) []Note {
	e, err := decodeAny(a)
	switch {
	case err != nil || e.Message == nil:
		return nil
	case e.TypeName == typeHCM || strings.HasSuffix(e.TypeName, ".tcp_proxy.v3.TcpProxy"):
		prefix = "" // all Services then have the same note
	case c.fieldSupportTable.CanAffectAccess(protoreflect.FullName(e.TypeName)):
		return nil
	}
	notes := c.dropInvalidSettings(e.Message.ProtoReflect(), prefix)
	if len(notes) > 0 {
		a.TypeUrl = "type.googleapis.com/" + e.TypeName // it may have been a TypedStruct
		a.Value = marshalDecoded(e.Message)
	}
	return notes
}

// checkSetting returns the errors in v, a value or list element of the field fd.
// Protobuf rules belong to the field's message, so it sets fd in the empty parent.
func (c *xdsFieldCounter) checkSetting(
	parent protoreflect.Message, fd protoreflect.FieldDescriptor, v protoreflect.Value,
) error {
	others, ec := c.newErrorCollector(), c.newErrorCollector()
	others.checkRules(parent.Interface())
	if fd.IsList() {
		parent.Mutable(fd).List().Append(v)
	} else {
		parent.Set(fd, v)
	}
	ec.checkMessage(parent.Interface())
	ec.errs = slices.DeleteFunc(ec.errs, func(e *ValidationError) bool {
		return slices.ContainsFunc(others.errs, func(other *ValidationError) bool { return *e == *other })
	})
	for _, e := range ec.errs {
		_, e.Field, _ = strings.Cut(e.Field, ".") // the note names fd
	}
	m, ok := v.Interface().(protoreflect.Message)
	if !ok {
		return ec.err()
	}
	switch x := m.Interface().(type) { // Envoy checks these in code
	case *routev3.RetryPolicy_RetryBackOff:
		if x.GetMaxInterval() != nil && x.GetMaxInterval().AsDuration() < x.GetBaseInterval().AsDuration() {
			ec.addError("max_interval", "must not be less than base_interval")
		}
	case *corev3.HeaderValueOption:
		// The error can quote a part of the value, which is often a credential.
		if _, err := format.Compile(x.GetHeader().GetValue(), format.Options{}); err != nil {
			ec.addError("header.value", "invalid format operator; %s", configwarning.StrayPercent)
		}
	}
	return errors.Join(ec.err(), checkUnsafeFields(c.countFields(newAnyDecoder(), parent.Interface())))
}

// withoutInvalidSettings applies dropInvalidSettings to the listener or cluster r.
// It leaves filter chains to the compiler, and returns false if nothing changes.
func withoutInvalidSettings(typeURL string, r Resource) (out Resource, changed bool) {
	var m proto.Message
	var chains []rawChain
	err := errUnsupportedType
	switch typeURL {
	case TypeListener:
		m, chains, err = decodeListenerExceptChains(r.serializedChunks(), nil)
	case TypeCluster:
		m, err = decodeResource(r, NewMessage(typeURL))
	}
	if err != nil {
		return r, false
	}
	out.droppedSettings = newFieldCounter().dropInvalidSettings(m.ProtoReflect(), "")
	out.Fields = [][]byte{marshalDecoded(m)}
	for _, ch := range chains {
		out.Fields = append(out.Fields, ch.bytesWithProtobufTag)
	}
	return out, len(out.droppedSettings) > 0
}
