package route

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/format"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/anypb"
)

// level compiles what the message at path has of a [Level].
func (c *compiler) level(l *Level, path string, add []*corev3.HeaderValueOption, remove []string, addBack []*corev3.HeaderValueOption, removeBack []string,
	configs map[string]*anypb.Any,
) (err error) {
	if l.RequestHeaders, err = c.headerOps(path, "request_headers", add, remove); err != nil {
		return err
	}
	if l.ResponseHeaders, err = c.headerOps(path, "response_headers", addBack, removeBack); err != nil {
		return err
	}
	l.FilterConfigs = c.filterConfigs(path, configs)
	return nil
}

// filterConfigs compiles the typed_per_filter_config of the message at path. An error is a reason to refuse the routes below it, not the configuration:
// Envoy takes what it has the filter for.
func (c *compiler) filterConfigs(path string, configs map[string]*anypb.Any) map[string]any {
	if c.opt.PerRoute == nil {
		return nil
	}
	field := join(path, "typed_per_filter_config")
	var out map[string]any
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		compiled, err := c.opt.PerRoute(path, name, configs[name])
		if err != nil {
			c.note(fmt.Sprintf("%s[%q]", field, name), err.Error())
			c.refuse(fmt.Errorf("%s[%q]: %w", field, name, err))
			continue
		}
		if compiled == nil {
			continue
		}
		if out == nil {
			out = map[string]any{}
		}
		out[name] = compiled
	}
	return out
}

// headerOps compiles a pair of …_to_add and …_to_remove of the message at path; field is what precedes these.
func (c *compiler) headerOps(path, field string, add []*corev3.HeaderValueOption, remove []string) (HeaderOps, error) {
	var ops HeaderOps
	for i, o := range add {
		here := index(field+"_to_add", i)
		if err := o.Validate(); err != nil {
			return ops, at(here, err)
		}
		a, err := c.headerAdd(o, join(path, here))
		if err != nil {
			return ops, at(fmt.Sprintf("%s %q", here, o.GetHeader().GetKey()), err)
		}
		if framing[a.Name] {
			c.note(join(path, here), fmt.Sprintf("header %q is not added, because the proxy controls message framing", a.Name))
			continue
		}
		ops.Add = append(ops.Add, a)
	}
	for i, name := range remove {
		name = strings.ToLower(name)
		if err := modifiable(name); err != nil {
			return ops, at(fmt.Sprintf("%s %q", index(field+"_to_remove", i), name), err)
		}
		ops.Remove = append(ops.Remove, name)
	}
	c.responses = c.responses || field == "response_headers" && len(ops.Add)+len(ops.Remove) > 0
	return ops, nil
}

// framing are fields that say where a message ends. Envoy adds them if told to, and a backend may then see two requests in one.
var framing = map[string]bool{"content-length": true, "transfer-encoding": true}

// modifiable refuses what Envoy refuses. istiod turns an operation on Host into host_rewrite_literal.
func modifiable(name string) error {
	if name == "" {
		return errors.New("header name must not be empty")
	}
	if name[0] == ':' || name == "host" {
		return errors.New(":-prefixed or host headers may not be modified; use the rewrites of the route action")
	}
	return nil
}

func (c *compiler) headerAdd(o *corev3.HeaderValueOption, path string) (HeaderAdd, error) {
	a := HeaderAdd{Name: strings.ToLower(o.GetHeader().GetKey()), Action: o.GetAppendAction(), KeepEmpty: o.GetKeepEmptyValue()}
	if err := modifiable(a.Name); err != nil {
		return a, err
	}
	if a.Action < 0 || a.Action > corev3.HeaderValueOption_OVERWRITE_IF_EXISTS {
		return a, fmt.Errorf("unknown append_action %d", a.Action)
	}
	if old := o.GetAppend(); old != nil { // the deprecated form
		if a.Action != corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD {
			return a, errors.New("append and append_action may not both be set")
		}
		if !old.GetValue() {
			a.Action = corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD
		}
	}
	value := o.GetHeader().GetValue()
	if raw := o.GetHeader().GetRawValue(); len(raw) > 0 {
		if value != "" {
			return a, errors.New("value and raw_value may not both be set")
		}
		value = strings.ReplaceAll(string(raw), "%", "%%")
	}
	var err error
	a.Value, err = c.format(path+".header.value", value)
	return a, at("header.value", err)
}

// format compiles a value with operators. An operator that Envoy knows and this program does not is reported, and absent.
func (c *compiler) format(path, value string) (*format.Format, error) {
	o := c.opt.Format
	o.Report = func(note string) { c.note(path, note) }
	return format.Compile(value, o)
}
