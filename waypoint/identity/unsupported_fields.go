package identity

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// fieldErrorf returns an error that rejects a TLS context or secret because of
// one field. path is the field's location within the message being compiled.
func fieldErrorf(path, format string, args ...any) error {
	return fmt.Errorf("%s: %s", path, fmt.Sprintf(format, args...))
}

// checkSupportedFields returns an error if the TLS message m sets unsupported
// fields that cannot safely be ignored. It joins one error per field, in sorted
// order.
func checkSupportedFields(m proto.Message) error {
	errs := unsupportedFieldErrors(m.ProtoReflect(), "")
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(errs...)
}

// tlsProtoNamePrefix is the protobuf package of Envoy's TLS configuration
// messages. checkSupportedFields inspects all nested messages from this
// package, and rejects any field that is not in fields.txt, the table of
// supported xDS fields. An unknown TLS field cannot be ignored, because it may
// be a security restriction.
const tlsProtoNamePrefix = "envoy.extensions.transport_sockets.tls."

func unsupportedFieldErrors(m protoreflect.Message, prefix string) (errs []error) {
	if len(m.GetUnknown()) > 0 {
		errs = append(errs, fieldErrorf(prefix+"(unknown fields)",
			"the resource sets fields that this gowaypoint version does not know"))
	}
	for fd, v := range m.Range {
		path, rule := prefix+string(fd.Name()), xdsfields.Load().RuleForField(fd)
		switch {
		case rule.SupportLevel == xdsfields.FailClosed:
			errs = append(errs, fieldErrorf(path, "%s", rule.Reason))
		case rule.SupportLevel != xdsfields.Supported || fd.Message() == nil ||
			!strings.HasPrefix(string(fd.Message().FullName()), tlsProtoNamePrefix):
		case fd.IsList():
			for i := range v.List().Len() {
				errs = append(errs,
					unsupportedFieldErrors(v.List().Get(i).Message(), fmt.Sprintf("%s[%d].", path, i))...)
			}
		default:
			errs = append(errs, unsupportedFieldErrors(v.Message(), path+".")...)
		}
	}
	return errs
}
