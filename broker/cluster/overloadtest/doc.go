// Package overloadtest puts real clusters in small containers under more load than they can take. Its tests take
// minutes, and run only with MILLRACE_OVERLOAD set, as in
//
//	make overload ONLY=Storm
package overloadtest
