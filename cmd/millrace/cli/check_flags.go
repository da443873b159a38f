package cli

import (
	"flag"
	"fmt"
	"reflect"
	"strings"
)

// CheckFlags refuses the first flag in args that has an empty or missing value, or several different ones. fs has parsed
// args without an error. An empty value usually comes from an unset shell variable, and the command would run as if the
// flag had been omitted. Without quotes, such a variable makes the next flag the value, so that a --dry-run is lost. Of
// several values, only the last would count.
//
// A flag's usage makes the exceptions: "empty =" gives that value a meaning, and "repeatable" marks a flag that collects
// its values. Errors leave the values out, since they may be secret.
func CheckFlags(fs *flag.FlagSet, args []string) error {
	values := map[string]string{}
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		f := flagNamedBy(fs, args[i])
		if f == nil {
			continue
		}
		name := longestName(fs, f)
		_, value, joined := strings.Cut(args[i], "=")
		// Find the value as package flag does: after "=", implied for a boolean, or in the next argument.
		if !joined && isBoolFlag(f) {
			value = "true"
		} else if !joined {
			i++
			value = args[i]
			if next := flagNamedBy(fs, value); next != nil {
				return fmt.Errorf("%s: the value is missing before %s; if that is the value, write %[1]s=VALUE", name, longestName(fs, next))
			}
		}
		earlier, repeated := values[name]
		values[name] = value
		switch {
		case value == "" && !strings.Contains(f.Usage, "empty ="):
			return fmt.Errorf("%s: the value is empty; give one, or omit the flag", name)
		case repeated && earlier != value && !strings.Contains(f.Usage, "repeatable"):
			return fmt.Errorf("%s is given twice, with different values", name)
		}
	}
	return nil
}

// flagNamedBy returns the flag that an argument such as -n or --key=a names, or nil.
func flagNamedBy(fs *flag.FlagSet, arg string) *flag.Flag {
	if !strings.HasPrefix(arg, "-") {
		return nil
	}
	name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	return fs.Lookup(name)
}

// longestName returns the longest name of a flag, with its dashes. Aliases such as -o and --output share one value, so
// they get the same name and count as one flag when repeats are looked for.
func longestName(fs *flag.FlagSet, f *flag.Flag) string {
	name := f.Name
	if reflect.ValueOf(f.Value).Comparable() { // that of FlagSet.Func is not
		fs.VisitAll(func(other *flag.Flag) {
			if other.Value == f.Value && len(other.Name) >= len(name) {
				name = other.Name
			}
		})
	}
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}
