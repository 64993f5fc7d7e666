package jwtauthn

// A verifyStatus is the result of verifying a token or evaluating a
// requirement. The numeric values equal those of Envoy's Status, because
// failed_status_in_metadata exposes them.
type verifyStatus uint8

const (
	statusValid verifyStatus = iota
	statusTokenMissing
	statusNotYetValid
	statusExpired
	statusBadFormat
	statusBadHeaderBase64
	statusBadHeaderJSON
	statusBadAlg
	statusUnknownAlg
	statusBadKid
	statusBadPayloadBase64
	statusBadPayloadJSON
	statusBadIss
	statusBadSub
	statusBadIat
	statusIatOutOfRange
	statusBadNbf
	statusNbfOutOfRange
	statusBadExp
	statusExpOutOfRange
	statusBadJti
	statusBadAud
	statusBadSignatureBase64
	statusBadEd25519Length
	statusUnknownIssuer
	statusWrongAudience
	statusVerificationFailed
	statusMultipleTokens

	statusNoValidKeys     verifyStatus = 31
	statusUnknownKey      verifyStatus = 32
	statusJWKSFetchFailed verifyStatus = 40
)

// statusMessages holds Envoy's message for each status. The message is sent as
// the response body and appears in the response code details.
var statusMessages = [...]string{
	statusValid:              "OK",
	statusTokenMissing:       "Jwt is missing",
	statusNotYetValid:        "Jwt not yet valid",
	statusExpired:            "Jwt is expired",
	statusBadFormat:          "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections",
	statusBadHeaderBase64:    "Jwt header is an invalid Base64url encoded",
	statusBadHeaderJSON:      "Jwt header is an invalid JSON",
	statusBadAlg:             "Jwt header [alg] field is required and must be a string",
	statusUnknownAlg:         "Jwt header [alg] is not supported",
	statusBadKid:             "Jwt header [kid] field is not a string",
	statusBadPayloadBase64:   "Jwt payload is an invalid Base64url encoded",
	statusBadPayloadJSON:     "Jwt payload is an invalid JSON",
	statusBadIss:             "Jwt payload [iss] field is not a string",
	statusBadSub:             "Jwt payload [sub] field is not a string",
	statusBadIat:             "Jwt payload [iat] field is not an integer",
	statusIatOutOfRange:      "Jwt payload [iat] field is not a positive 64 bit integer",
	statusBadNbf:             "Jwt payload [nbf] field is not an integer",
	statusNbfOutOfRange:      "Jwt payload [nbf] field is not a positive 64 bit integer",
	statusBadExp:             "Jwt payload [exp] field is not an integer",
	statusExpOutOfRange:      "Jwt payload [exp] field is not a positive 64 bit integer",
	statusBadJti:             "Jwt payload [jti] field is not a string",
	statusBadAud:             "Jwt payload [aud] field is not a string or string list",
	statusBadSignatureBase64: "Jwt signature is an invalid Base64url encoded",
	statusBadEd25519Length:   "Jwt ED25519 signature is wrong length",
	statusUnknownIssuer:      "Jwt issuer is not configured",
	statusWrongAudience:      "Audiences in Jwt are not allowed",
	statusVerificationFailed: "Jwt verification fails",
	statusMultipleTokens:     "Found multiple Jwt tokens",
	statusNoValidKeys:        "Jwks doesn't have any valid public key",
	statusUnknownKey:         "Jwks doesn't have key to match kid or alg from Jwt",
	statusJWKSFetchFailed:    "Jwks remote fetch is failed",
}

func (s verifyStatus) String() string { return statusMessages[s] }
