package protocol

import "unicode/utf8"

// FeatureRate in a client's HELLO means that it knows SettingRate. Other clients are not told of a subscription's rate,
// because they would refuse to send its settings back.
const FeatureRate uint64 = 1 << 27

// FeatureJobControl in a client's HELLO is FeatureRate for SettingFair to SettingRetain. In the reply it means that the
// broker knows OpMessageCancel.
const FeatureJobControl uint64 = 1 << 36

// FeatureBackoffFreesKey in a client's HELLO is FeatureRate for SettingBackoffFreesKey.
const FeatureBackoffFreesKey uint64 = 1 << 57

// FeatureInheritance in a client's HELLO is FeatureRate for SettingInheritKey and SettingInheritPriority.
const FeatureInheritance uint64 = 1 << 59

// An ack carries a job's result in its reason, after ResultPrefix.
const (
	ResultPrefix = "result: "
	MaxResult    = 1000 // bytes
)

// ResultReason returns the reason of an ack with a result. An empty result is none.
//
// Errors: TooLarge beyond MaxResult; BadRequest unless the result is UTF-8.
func ResultReason(result string) (string, error) {
	switch {
	case result == "":
		return "", nil
	case len(result) > MaxResult:
		return "", &Error{Code: TooLarge, Detail: "bytes of a job's result", Actual: uint64(len(result)), Limit: MaxResult, Setting: "result",
			Hint: "store it elsewhere, and return a reference"}
	case !utf8.ValidString(result):
		return "", &Error{Code: BadRequest, Detail: "a job's result must be UTF-8 text", Setting: "result", Hint: "encode it, for example in base64"}
	}
	return ResultPrefix + result, nil
}
