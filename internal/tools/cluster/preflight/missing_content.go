package preflight

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// A proxy replaces the values of sensitive fields with this text. The second form
// is its base64 encoding, for fields of type bytes.
const redactedText, redactedBytes = "[redacted]", "W3JlZGFjdGVkXQ=="

func hasRedacted(raw []byte) bool {
	return bytes.Contains(raw, []byte(redactedText)) || bytes.Contains(raw, []byte(redactedBytes))
}

// isRedacted reports whether v is or contains a redacted value.
func isRedacted(v any) bool {
	raw, err := json.Marshal(v)
	return err == nil && hasRedacted(raw)
}

// fillInMissing returns the JSON raw with valid values in place of the content
// that a dump lacks and that the compiler requires: redacted secrets and Wasm
// modules. The rest of the resource can then be checked.
func fillInMissing(raw []byte) ([]byte, error) {
	if !hasRedacted(raw) && !bytes.Contains(raw, []byte(`"vm_config"`)) {
		return raw, nil
	}
	tree, err := decodeTree(raw)
	if err != nil {
		return nil, err
	}
	walk(tree, func(o object) {
		// Istio's agent downloads each plugin to a file in Envoy's pod.
		if local, ok := o["local"].(object); ok && local["filename"] != nil {
			o["local"] = object{"inline_string": "module"}
		}
		// Of basic_auth. A list in a file is unsupported whatever its content.
		if users, ok := o["users"].(object); ok && isRedacted(users) && users["filename"] == nil {
			o["users"] = object{"inline_string": "user:{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="}
		}
		if isRedacted(o["local_jwks"]) {
			o["local_jwks"] = object{"inline_string": `{"keys": [{"kty": "oct", "k": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}]}`}
		}
		// Of api_key_auth, whose keys must differ.
		if credentials, ok := o["credentials"].([]any); ok && isRedacted(credentials) {
			for i := range credentials {
				credentials[i] = object{"key": fmt.Sprint("key", i), "client": "client"}
			}
		}
		if certificates, ok := o["tls_certificates"].([]any); ok {
			o["tls_certificates"] = slices.DeleteFunc(certificates, isRedacted)
		}
	})
	return json.Marshal(tree)
}

// withoutRedactedVariables deletes the proxyMetadata of a ProxyConfig whose value
// the dump lacks, because the placeholder is no valid value. It returns config.
func withoutRedactedVariables(config any) any {
	fields, _ := config.(object)
	variables, _ := fields["proxyMetadata"].(object)
	maps.DeleteFunc(variables, func(_ string, value any) bool { return isRedacted(value) })
	return config
}
