"""The web console in Chromium: compat/run -m "" compat/system/console

Most checks share one deployment (deployment.py), which stops after the last check of this package.
$CONSOLE_RECORDS sets the number of records that the searches read, by default a million. Each check
leaves a screenshot in its directory.
"""
