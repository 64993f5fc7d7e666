package telemetry

import (
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// FailureNamespace is the namespace of dynamic metadata under which logs find why a request or a TCP session failed, in its members cause,
// reason and look_at: %DYNAMIC_METADATA(failure:reason)%. Envoy has no such namespace. A denial by policy is in [AuthzNamespace].
const FailureNamespace = "failure"

// failureField is a member of that metadata by its name; "" is absent.
func failureField(f *failures.Failure, name string) string {
	switch name {
	case "cause":
		return f.Cause.String()
	case "reason":
		return f.Reason()
	case "look_at":
		return f.LookAt()
	}
	return ""
}

func failureStruct(f *failures.Failure) *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range [...]string{"cause", "reason", "look_at"} {
		s.Fields[name] = structpb.NewStringValue(failureField(f, name))
	}
	return s
}

// owns tells whether a namespace of the request's metadata is one that the proxy itself fills, and has filled.
func (r *Record) hasBuiltinNamespace(namespace string) bool {
	return namespace == AuthzNamespace && r.Authz.Verdict != nil || namespace == FailureNamespace && r.Failure != nil
}

// own is one of these namespaces.
func (r *Record) builtinNamespace(namespace string) *structpb.Struct {
	if namespace == FailureNamespace {
		return failureStruct(r.Failure)
	}
	return r.Authz.Struct()
}

// MetadataValue walks path inside the struct of a namespace, those of policy and of failures included; nil means absent.
func (r *Record) MetadataValue(source MetadataSource, namespace string, path []string) *structpb.Value {
	if source == MetadataRequest && r.hasBuiltinNamespace(namespace) {
		if len(path) == 0 {
			return structpb.NewStructValue(r.builtinNamespace(namespace))
		}
		v := ""
		if namespace == FailureNamespace {
			v = failureField(r.Failure, path[0])
		} else {
			v = r.Authz.Field(path[0])
		}
		if v != "" && len(path) == 1 {
			return structpb.NewStringValue(v)
		}
		return nil
	}
	if r.Metadata == nil {
		return nil
	}
	return r.Metadata.Lookup(source, namespace, path)
}

// MetadataNamespaces calls yield with each namespace of the request's own metadata, and with those of policy and of failures, until it returns
// false. The structs are not to be changed, nor kept.
func (r *Record) MetadataNamespaces(yield func(namespace string, s *structpb.Struct) bool) {
	more := true
	if list, ok := r.Metadata.(MetadataNamespaces); ok {
		list.Namespaces(func(name string, s *structpb.Struct) bool {
			more = r.hasBuiltinNamespace(name) || yield(name, s)
			return more
		})
	}
	for _, name := range [...]string{AuthzNamespace, FailureNamespace} {
		if more && r.hasBuiltinNamespace(name) {
			more = yield(name, r.builtinNamespace(name))
		}
	}
}
