package telemetry

import (
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// FailureNamespace is the dynamic metadata namespace that exposes the cause of
// a failed request or TCP session to logs, for example as
// %DYNAMIC_METADATA(failure:reason)%. Its keys are cause, reason and look_at.
// Envoy has no such namespace. Policy denials are reported in [AuthzNamespace]
// instead.
const FailureNamespace = "failure"

// failureFieldByMetadataKey returns the value of the key name in the
// [FailureNamespace] metadata for f, or "" if there is no such key.
func failureFieldByMetadataKey(f *failures.Failure, name string) string {
	switch name {
	case "cause":
		return f.Cause.String()
	case "reason":
		return f.Reason()
	case "look_at":
		return f.Hint()
	}
	return ""
}

func convertFailureToMetadata(f *failures.Failure) *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range [...]string{"cause", "reason", "look_at"} {
		s.Fields[name] = structpb.NewStringValue(failureFieldByMetadataKey(f, name))
	}
	return s
}

// hasBuiltinMetadata reports whether namespace is one of the proxy's two
// built-in dynamic metadata namespaces and has data for this request.
// [AuthzNamespace] has data if an authorization decision was made.
// [FailureNamespace] has data if the request failed.
func (r *Record) hasBuiltinMetadata(namespace string) bool {
	return (namespace == AuthzNamespace && r.Authz.Verdict != nil) ||
		(namespace == FailureNamespace && r.Failure != nil)
}

// buildMetadataForNamespace returns the contents of the metadata namespace
// [AuthzNamespace] or [FailureNamespace]. The caller must have checked
// hasBuiltinMetadata.
func (r *Record) buildMetadataForNamespace(namespace string) *structpb.Struct {
	if namespace == FailureNamespace {
		return convertFailureToMetadata(r.Failure)
	}
	return r.Authz.Struct()
}

// MetadataValue returns the value at path within the given metadata namespace
// of source, or nil if the value is absent. The namespaces of [MetadataRequest]
// include [AuthzNamespace] and [FailureNamespace].
func (r *Record) MetadataValue(source MetadataSource, namespace string, path []string) *structpb.Value {
	if source == MetadataRequest && r.hasBuiltinMetadata(namespace) {
		if len(path) == 0 {
			return structpb.NewStructValue(r.buildMetadataForNamespace(namespace))
		}
		v := ""
		if namespace == FailureNamespace {
			v = failureFieldByMetadataKey(r.Failure, path[0])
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

// MetadataNamespaces calls yield for each namespace of the request's dynamic
// metadata, including [AuthzNamespace] and [FailureNamespace], until yield
// returns false. yield must not modify or retain the structs.
func (r *Record) MetadataNamespaces(yield func(namespace string, s *structpb.Struct) bool) {
	more := true
	if list, ok := r.Metadata.(MetadataNamespaces); ok {
		list.Namespaces(func(name string, s *structpb.Struct) bool {
			more = r.hasBuiltinMetadata(name) || yield(name, s)
			return more
		})
	}
	for _, name := range [...]string{AuthzNamespace, FailureNamespace} {
		if more && r.hasBuiltinMetadata(name) {
			more = yield(name, r.buildMetadataForNamespace(name))
		}
	}
}
