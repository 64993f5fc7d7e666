package identity

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
)

// fieldErrorf says that a TLS context or secret is refused because of one field. path leads there from the compiled message.
func fieldErrorf(path, format string, args ...any) error {
	return fmt.Errorf("%s: %s", path, fmt.Sprintf(format, args...))
}

// refusedFields joins an error for each field of a TLS message that is set and must not be ignored.
func checkSupportedFields(m proto.Message) error {
	errs := unsupportedFieldErrors(m.ProtoReflect(), "")
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(errs...)
}

// ofTLS begins the names of the messages that are looked into. A field of theirs without a line in fields.txt is refused: in a TLS context a restriction that
// nobody knows must not be dropped.
const tlsMessagePrefix = "envoy.extensions.transport_sockets.tls."

func unsupportedFieldErrors(m protoreflect.Message, prefix string) (errs []error) {
	if len(m.GetUnknown()) > 0 {
		errs = append(errs, fieldErrorf(prefix+"(unknown fields)",
			"the resource sets fields that this gowaypoint version does not know"))
	}
	for fd, v := range m.Range {
		switch path, rule := prefix+string(fd.Name()), xdsfields.Load().RuleFor(fd); {
		case rule.Class == xdsfields.FailClosed:
			errs = append(errs, fieldErrorf(path, "%s", rule.Reason))
		case rule.Class != xdsfields.Supported || fd.Message() == nil ||
			!strings.HasPrefix(string(fd.Message().FullName()), tlsMessagePrefix):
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
