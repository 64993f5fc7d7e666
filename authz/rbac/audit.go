package rbac

import (
	"errors"
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	streamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/rbac/audit_loggers/stream/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// Audit holds the audit_logging_options of a set of rules, which specify the
// decisions to log and their destination. This package does not write audit
// logs. gRPC supports the field. Envoy 1.40 ignores it, even if it names an
// unknown logger.
type Audit struct {
	// OnDeny and OnAllow represent audit_condition. They report whether denied
	// and allowed requests are to be logged.
	OnDeny, OnAllow bool
	// Stdout reports whether records are to be written to standard output, as
	// configured by the logger
	// envoy.extensions.rbac.audit_loggers.stream.v3.StdoutAuditLog.
	Stdout bool
	// Unknown lists the type URLs of optional loggers that this build does not
	// support. The caller should report them.
	Unknown []string
}

// AuditOf returns the audit options of rules, or nil if there are none. It
// returns an error that names any logger that is unknown and not optional.
func AuditOf(rules *rbacv3.RBAC) (*Audit, error) {
	a, err := translateAudit(rules.GetAuditLoggingOptions())
	return a, wrapFieldError("audit_logging_options", err)
}

// Wants reports whether d should be written to the audit log. It returns false
// if a is nil.
func (a *Audit) Wants(d authz.Decision) bool {
	if a == nil {
		return false
	}
	if d.Allowed {
		return a.OnAllow
	}
	return a.OnDeny
}

func translateAudit(options *rbacv3.RBAC_AuditLoggingOptions) (*Audit, error) {
	if options == nil {
		return nil, nil
	}
	a := &Audit{}
	switch options.GetAuditCondition() {
	case rbacv3.RBAC_AuditLoggingOptions_NONE:
	case rbacv3.RBAC_AuditLoggingOptions_ON_DENY:
		a.OnDeny = true
	case rbacv3.RBAC_AuditLoggingOptions_ON_ALLOW:
		a.OnAllow = true
	case rbacv3.RBAC_AuditLoggingOptions_ON_DENY_AND_ALLOW:
		a.OnDeny = true
		a.OnAllow = true
	default:
		return nil, wrapFieldError("audit_condition", fmt.Errorf("unknown value %d", options.GetAuditCondition()))
	}
	for i, logger := range options.GetLoggerConfigs() {
		field := fmt.Sprintf("logger_configs[%d].audit_logger", i)
		config := logger.GetAuditLogger().GetTypedConfig()
		var stdout streamv3.StdoutAuditLog
		switch {
		case config == nil:
			return nil, wrapFieldError(field, errors.New("not set"))
		case config.MessageIs(&stdout):
			if err := unpackExtension(config, &stdout); err != nil {
				return nil, wrapFieldError(field, err)
			}
			a.Stdout = true
		case logger.GetIsOptional():
			a.Unknown = append(a.Unknown, config.GetTypeUrl())
		default:
			return nil, wrapFieldError(field, unknownExtensionError(config))
		}
	}
	return a, nil
}
