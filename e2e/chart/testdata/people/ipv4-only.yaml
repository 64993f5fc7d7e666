# A single IP family.
defaults:
  ipFamilyPolicy: SingleStack
  ipFamilies: [IPv4]
