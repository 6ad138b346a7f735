// Runs the tests of Apache's C client, and reports as matrix_suites.py expects. The arguments are regular expressions for the names of
// the tests to run and to leave out.

#include <cppunit/Exception.h>
#include <cppunit/Test.h>
#include <cppunit/TestFailure.h>
#include <cppunit/TestListener.h>
#include <cppunit/TestResult.h>
#include <cppunit/extensions/TestFactoryRegistry.h>
#include <signal.h>
#include <unistd.h>
#include <zookeeper.h>

#include <iostream>
#include <regex>

class Reporter : public CppUnit::TestListener {
    const char *outcome = "";

    void startTest(CppUnit::Test *) override {
        outcome = "ok";
        std::cout << "\n@begin" << std::endl;
    }

    void addFailure(const CppUnit::TestFailure &failure) override {
        outcome = "failed";
        std::cout << "line " << failure.sourceLine().lineNumber() << ": " << failure.thrownException()->what() << std::endl;
    }

    void endTest(CppUnit::Test *test) override { std::cout << "\n@end " << test->getName() << " " << outcome << std::endl; }
};

int main(int, char **arguments) {
    signal(SIGPIPE, SIG_IGN);
    zoo_set_debug_level(ZOO_LOG_LEVEL_INFO);
    std::regex wanted(arguments[1]);
    std::regex left_out(arguments[2]);
    Reporter reporter;
    CppUnit::TestResult result;
    result.addListener(&reporter);
    CppUnit::Test *suites = CppUnit::TestFactoryRegistry::getRegistry().makeTest();
    for (int suite = 0; suite < suites->getChildTestCount(); suite++) {
        CppUnit::Test *tests = suites->getChildTestAt(suite);
        for (int index = 0; index < tests->getChildTestCount(); index++) {
            CppUnit::Test *test = tests->getChildTestAt(index);
            if (std::regex_search(test->getName(), wanted) && !std::regex_search(test->getName(), left_out)) {
                test->run(&result);
            }
        }
    }
    // Some tests leave their clients running.
    _exit(0);
}
