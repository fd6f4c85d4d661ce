printWidth: 100
# htm removes white space that contains a line break, so formatting a template would change the page.
embeddedLanguageFormatting: "off"
