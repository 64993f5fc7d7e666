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

// An httpRule maps an HTTP method and a path template to a gRPC method.
type httpRule struct {
	method     protoreflect.MethodDescriptor
	grpcPath   string // /package.Service/Method
	httpMethod string // "*" matches any method
	pathTemplate

	// requestBodyField and responseBodyField are the message fields that the
	// HTTP bodies correspond to. An empty path means the whole message.
	requestBodyField, responseBodyField fieldPath
	// requestIsHTTPBody and responseIsHTTPBody are true if the corresponding
	// body is a google.api.HttpBody, which holds bytes of any content type.
	requestIsHTTPBody, responseIsHTTPBody bool
}

// An httpRuleSet holds the google.api.http rules of all transcoded gRPC
// services, in the order in which they are matched against a request.
type httpRuleSet struct {
	rules       []*httpRule
	customVerbs map[string]bool
}

// load adds the HTTP rules of the named services. If autoMapping is true, a
// method without a rule is mapped to POST /package.Service/Method.
func (rs *httpRuleSet) load(files *protoregistry.Files, services []string, autoMapping bool) error {
	rs.customVerbs = map[string]bool{}
	for _, name := range services {
		d, err := files.FindDescriptorByName(protoreflect.FullName(name))
		s, ok := d.(protoreflect.ServiceDescriptor)
		if err != nil || !ok {
			return fmt.Errorf("services: proto_descriptor_bin has no service %q", name)
		}
		for i := range s.Methods().Len() {
			m := s.Methods().Get(i)
			path := "/" + name + "/" + string(m.Name())
			annotation, _ := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
			if annotation == nil && autoMapping {
				annotation = &annotations.HttpRule{Body: "*", Pattern: &annotations.HttpRule_Post{Post: path}}
			}
			if err := rs.add(m, path, annotation); err != nil {
				return fmt.Errorf("proto_descriptor_bin: method %s: %w", m.FullName(), err)
			}
		}
	}
	slices.SortStableFunc(rs.rules, func(a, b *httpRule) int {
		// "*" sorts after specific methods.
		return cmp.Or(slices.Compare(a.sortKey(), b.sortKey()), strings.Compare(b.httpMethod, a.httpMethod))
	})
	return nil
}

func (rs *httpRuleSet) add(m protoreflect.MethodDescriptor, path string, annotation *annotations.HttpRule) error {
	if httpMethod, text := ruleMethodAndPath(annotation); text != "" {
		r := &httpRule{method: m, grpcPath: path, httpMethod: httpMethod}
		var err error
		if r.pathTemplate, err = parseTemplate(text); err != nil {
			return fmt.Errorf("%s: %w", text, err)
		}
		r.requestBodyField, r.requestIsHTTPBody, err = resolveBodyField(m.Input(), annotation.GetBody())
		if err != nil {
			return fmt.Errorf("body: %w", err)
		}
		r.responseBodyField, r.responseIsHTTPBody, err = resolveBodyField(m.Output(), annotation.GetResponseBody())
		if err != nil {
			return fmt.Errorf("response_body: %w", err)
		}
		if len(r.responseBodyField) > 0 && !isSingularMessage(r.responseBodyField.last()) {
			return fmt.Errorf("response_body: %s is not a message field", annotation.GetResponseBody())
		}
		rs.rules = append(rs.rules, r)
		rs.customVerbs[r.customVerb] = true
	}
	for _, more := range annotation.GetAdditionalBindings() {
		if err := rs.add(m, path, more); err != nil {
			return err
		}
	}
	return nil
}

// ruleMethodAndPath returns the HTTP method and the path template of r.
func ruleMethodAndPath(r *annotations.HttpRule) (method, path string) {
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

// resolveBodyField resolves the name in the body or response_body field of an
// HTTP rule to a field path in the message type d. The result raw is true if
// the body is a google.api.HttpBody, which is not converted to or from JSON.
func resolveBodyField(d protoreflect.MessageDescriptor, name string) (path fieldPath, raw bool, err error) {
	if name != "" && name != "*" {
		if path, err = parseFieldPath(d, name); err != nil || !isSingularMessage(path.last()) {
			return path, false, err
		}
		d = path.last().Message()
	}
	is := func(name protoreflect.Name, k protoreflect.Kind) bool {
		f := d.Fields().ByName(name)
		return f != nil && f.Kind() == k && !f.IsList()
	}
	return path, d.FullName() == "google.api.HttpBody" && is(httpBodyContentTypeField, protoreflect.StringKind) &&
		is(httpBodyDataField, protoreflect.BytesKind), nil
}

// These are the field names of google.api.HttpBody.
const (
	httpBodyContentTypeField = "content_type"
	httpBodyDataField        = "data"
)

// find returns the google.api.http rule that matches the request's method and
// path, along with the path split at each "/". It returns nil if no rule
// matches. The path must not include the query.
//
// A path may end in a custom verb, as in "/v1/books:list". If anyVerb is false,
// such a suffix is treated as a verb only if some rule uses that verb. If
// anyVerb is true, it is always treated as a verb.
func (rs *httpRuleSet) find(method, path string, anyVerb bool) (*httpRule, []string) {
	verb := ""
	i := strings.LastIndexByte(path, ':')
	if i > strings.LastIndexByte(path, '/') && i+1 < len(path) && (anyVerb || rs.customVerbs[path[i+1:]]) {
		path, verb = path[:i], path[i+1:]
	}
	segments := strings.Split(strings.TrimRight(path, "/"), "/")[1:]
	for _, r := range rs.rules {
		if (r.httpMethod == method || r.httpMethod == "*") && r.customVerb == verb && r.matches(segments) {
			return r, segments
		}
	}
	return nil, nil
}
