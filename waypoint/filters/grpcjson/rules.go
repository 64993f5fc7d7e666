package grpcjson

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// rule is one way to call a method.
type rule struct {
	method     protoreflect.MethodDescriptor
	path       string // of the method, for gRPC
	httpMethod string // "*": any
	template

	// into and from are the fields that the bodies of request and answer are; none: the whole message.
	into, from fieldPath
	// rawIn and rawOut: these are a google.api.HttpBody, which is bytes of any type.
	rawIn, rawOut bool
}

// rules are those of all services, in the order in which they are tried.
type rules struct {
	all   []*rule
	verbs map[string]bool
}

// read takes the rules of the services. automatic: a method without one is POST /package.Service/Method.
func (rs *rules) read(files *protoregistry.Files, services []string, automatic bool) error {
	rs.verbs = map[string]bool{}
	for _, name := range services {
		d, err := files.FindDescriptorByName(protoreflect.FullName(name))
		s, ok := d.(protoreflect.ServiceDescriptor)
		if err != nil || !ok {
			return fmt.Errorf("services: proto_descriptor_bin has no service %q", name)
		}
		for i := range s.Methods().Len() {
			m := s.Methods().Get(i)
			path := "/" + name + "/" + string(m.Name())
			given, _ := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
			if given == nil && automatic {
				given = &annotations.HttpRule{Body: "*", Pattern: &annotations.HttpRule_Post{Post: path}}
			}
			if err := rs.add(m, path, given); err != nil {
				return fmt.Errorf("proto_descriptor_bin: method %s: %w", m.FullName(), err)
			}
		}
	}
	slices.SortStableFunc(rs.all, func(a, b *rule) int {
		return cmp.Or(slices.Compare(a.ranks(), b.ranks()), strings.Compare(b.httpMethod, a.httpMethod)) // "*" after the names
	})
	return nil
}

func (rs *rules) add(m protoreflect.MethodDescriptor, path string, given *annotations.HttpRule) error {
	if httpMethod, text := pattern(given); text != "" {
		r := &rule{method: m, path: path, httpMethod: httpMethod}
		var err error
		if r.template, err = parseTemplate(text); err != nil {
			return fmt.Errorf("%s: %w", text, err)
		}
		if r.into, r.rawIn, err = bodyField(m.Input(), given.GetBody()); err != nil {
			return fmt.Errorf("body: %w", err)
		}
		if r.from, r.rawOut, err = bodyField(m.Output(), given.GetResponseBody()); err != nil {
			return fmt.Errorf("response_body: %w", err)
		}
		if len(r.from) > 0 && !isMessage(r.from.last()) {
			return fmt.Errorf("response_body: %s is not a message field", given.GetResponseBody())
		}
		rs.all, rs.verbs[r.verb] = append(rs.all, r), true
	}
	for _, more := range given.GetAdditionalBindings() {
		if err := rs.add(m, path, more); err != nil {
			return err
		}
	}
	return nil
}

// pattern is the method of HTTP and the path that a rule is for.
func pattern(r *annotations.HttpRule) (method, path string) {
	switch p := r.GetPattern().(type) {
	case *annotations.HttpRule_Get:
		return http.MethodGet, p.Get
	case *annotations.HttpRule_Put:
		return http.MethodPut, p.Put
	case *annotations.HttpRule_Post:
		return http.MethodPost, p.Post
	case *annotations.HttpRule_Delete:
		return http.MethodDelete, p.Delete
	case *annotations.HttpRule_Patch:
		return http.MethodPatch, p.Patch
	}
	return r.GetCustom().GetKind(), r.GetCustom().GetPath()
}

// bodyField finds the field of a message that a rule names as a body.
func bodyField(d protoreflect.MessageDescriptor, name string) (path fieldPath, raw bool, err error) {
	if name != "" && name != "*" {
		if path, err = findField(d, name); err != nil || !isMessage(path.last()) {
			return path, false, err
		}
		d = path.last().Message()
	}
	is := func(name protoreflect.Name, k protoreflect.Kind) bool {
		f := d.Fields().ByName(name)
		return f != nil && f.Kind() == k && !f.IsList()
	}
	return path, d.FullName() == "google.api.HttpBody" && is(rawType, protoreflect.StringKind) && is(rawData, protoreflect.BytesKind), nil
}

// The fields of a google.api.HttpBody.
const (
	rawType = "content_type"
	rawData = "data"
)

// find returns the rule for a path without its query, and the path's segments. anyVerb: a colon in the last one begins a verb even if no rule has that.
func (rs *rules) find(method, path string, anyVerb bool) (*rule, []string) {
	verb := ""
	if i := strings.LastIndexByte(path, ':'); i > strings.LastIndexByte(path, '/') && i+1 < len(path) && (anyVerb || rs.verbs[path[i+1:]]) {
		path, verb = path[:i], path[i+1:]
	}
	segments := strings.Split(strings.TrimRight(path, "/"), "/")[1:]
	for _, r := range rs.all {
		if (r.httpMethod == method || r.httpMethod == "*") && r.verb == verb && r.matches(segments) {
			return r, segments
		}
	}
	return nil, nil
}
